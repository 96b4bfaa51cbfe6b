# Random-k (Stich et al. 2018): send random entries. All workers draw the same indices.
_target_: distsgd.algorithms.compression.sparsification.RandomK
kept: 0.1                  # the fraction of the entries that is sent
feedback: true             # add the compression error to the next message
