# Sort the samples by class (text: by document), and give each process one shard of equal size
_target_: distsgd.runner.data.sampling.ByLabel
