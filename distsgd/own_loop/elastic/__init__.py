"""`DistributedOptimizer(elastic=True)`: workers that may fail and return. docs/own-loop.md is its manual.

- Workers join only at the top of the loop, so a returning one misses no line that the others run. An excluded worker
  ends its step alone, so no exception interrupts the user's code.
- A machine's processes agree on all flags of a step in one collective (`flags.py`).
- A script that has left its loop cannot take another step. So it leaves out the machines that train on, and they take
  its final model (`meetings.py`).
- The lowest member owns the job (`ownership.py`). The others wait for the first machine until it counts as lost.
- Gradients travel without their loss scale, so fp16 and bf16 can be mixed.
"""
