# FedAvg (McMahan et al. 2017): local steps, then a mean that is weighted by the clients' samples.
defaults:
  - override /topology@_global_.topology: none

_target_: distsgd.algorithms.fedavg.FedAvg
worker: gpu
period: 8                  # K: local steps in a round
local_epochs: null         # E: passes over the client's shard in a round, instead of period
full_batch: false          # each local step takes the client's whole shard
momentum: reset            # the local optimizer's state after a round: reset | keep; with `clients`, always reset
weighted: true             # weigh each client by its samples
global_rate: 1.0           # the server's step along the mean change
private: []                # the modules that stay with each client, by name or pattern; -1 is the last one
