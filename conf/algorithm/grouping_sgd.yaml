# Grouping-SGD (Jiang et al. 2019): synchronous in groups of machines of similar speed, asynchronous between them.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.grouping_sgd.GroupingSGD
worker: gpu
budget: shared             # shared: faster workers take more mini-batches | equal: all take the same number
lr_per: group_batch        # the server takes a step with each push: the linear-scaling rule counts a group's batch
S: null                    # workers per group, with adjacent ranks; null: one group per node
groups: null               # instead of S, list the ranks of similar speed that form each group: [[0,2],[1,3]]
