"""The simulator: all workers of a run train in one process, on a virtual clock. Start reading in `run`.

An *engine* drives the method: `stacked` runs it once for all workers, and `events` once for each.
Both get their gradients from a *backend* in `gradients`.
"""
