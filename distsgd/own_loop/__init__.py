"""Runs any method inside a user's own training loop. Start reading at `stepper.py`.

- The method pauses where it awaits a gradient. It has then begun its next step, so messages overlap the user's forward
  pass. Checkpoints and `finish()` go back to a shallow copy of the state from before that.
- The parameters live in one buffer that the method borrows (`script/flat_model.py`). It is copied only if the method
  still needs the old values.
- Assumptions are checked by their effect, not by class (`script/probe.py`, `diagnosis/audit.py`). Checks that need all
  ranks run only in `averaged()`, in `finish()` and in steps that are powers of ten.
- 16-bit vectors stay 16 bits wide between means. `all_reduce(since=)` returns float32, so each method's outer state
  becomes float32 by promotion.
- Step counts go through the store, in a thread (`ranks/watch.py`), so noticing a loop that is out of step is free.
- A save counts once any rank has marked it complete, so the ranks need no shared disk.
"""

from distsgd.core import torch_names

torch_names.check("any training", "DistributedOptimizer")  # before the modules import these names
