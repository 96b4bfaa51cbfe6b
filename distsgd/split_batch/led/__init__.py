"""Steps that the first machine leads: it assigns each one, and closes it without waiting long for anybody.

That needs the same gradient on all machines. With any other method, they stay in lockstep. DESIGN.md follows a step.

- The gradients do not pass through the leader. The team uses the sums of any elastic training.
- A machine gets samples only once it has begun the step. That costs one more trip over the link, but nothing that
  happens between steps can cause a miss.
- The closed gradient is the one that the optimizer uses, after clipping and unscaling. So a machine that follows need
  not know what the script did to it.
- The first machine waits only out of an account for each added one: what that has saved it, and a small part of its own
  time (`accounts.py`). This one rule bounds the harm of slow links, misses and restarts.
- If the leader is lost, the next rank leads from its own step. A machine at another step joins again, so no two logs
  are ever merged.
"""
