# Sort the samples by class, cut them into equal shards, and give each worker or client a few (McMahan et al. 2017)
_target_: distsgd.runner.data.splits.label_shards
shards: 2                  # for each worker or client, which then has about as many classes
seed: null                 # of the split alone; null: the run's seed
