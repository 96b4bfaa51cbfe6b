# The cluster of a simulation that names none. It has 10gbe's links, and one process per node, as launcher=local has.
defaults:
  - 10gbe

gpus_per_node: null
