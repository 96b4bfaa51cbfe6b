# For sparseloco: send the largest value of each group to all other workers, in one byte with its place.
_target_: distsgd.algorithms.compression.sparse_2bit.Sparse2Bit
one_in: 64                 # the values in a group, at most 64
feedback: true             # add the unsent values to the next message
decay: 0.95                # the fraction of the unsent values that is kept for the next message
