"""Divides the samples of each step among machines, as `distsgd start` does. Start reading at `split.py`.

Every machine runs all steps of the script, and computes only its quota of their samples. Adapters use only `Split`.

- Losses are weighted, so the means stay plain. Only `split_local_sgd` and late steps read `worker.quota`.
- `quotas.py` and `dealer.py` decide who computes what. They read no clock and do no I/O.
- Views and teams only lose members within a step. So those who answer the poll after it were in each of its sums.
- Only a machine's first process uses the link (`core/elastic/replica.py`), so it may have any number of processes.
- The script's random numbers are put aside during a shared step, because they also shuffle the next epoch.
- An endless sampler is one very long epoch, of which the machines agree on a window at a time.
"""
