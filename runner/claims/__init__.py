"""Check the claims of the papers (results/published/claims.csv) against runs, with one function per claim.

- A claim selects runs by configuration, never by name, and its docstring states the test. `checks.py` lists them.
- A claim about time takes cases, such as the corners of the paper's system (`systems.py`). All cases must agree.
- The user's cluster is one more system (`on_cluster.py`). With fewer than three seeds, all of them must agree. A claim
  about times stays undecided if its runs had different GPUs or network variables.
- Synchronous methods learn the same on any cluster, so they are trained once, and timed by timing-only runs.
- Maps are kept in results/showcase/maps, because they take thousands of simulations.
- Published values that are marked as recalled are never shown.
"""
