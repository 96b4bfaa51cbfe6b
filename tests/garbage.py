"""Keep garbage collections quick in a process that runs many tests."""

import gc

MANY = 10_000


def collect() -> None:
    """Collect garbage. If many objects survive, after an import or `gc.unfreeze()`, hide them from later collections.

    Each collection would visit them, and so would each new DistributedOptimizer: 0.3 s for torch's modules.
    """
    gc.collect()
    if len(gc.get_objects()) > MANY:
        gc.freeze()
