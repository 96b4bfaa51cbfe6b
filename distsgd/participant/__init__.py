"""This machine's part in a training. `DistributedOptimizer` and all adapters of frameworks use only `Participant`."""

import distsgd.own_loop  # noqa: F401 - it checks torch's private names, before the modules import them
