# PowerSGD (Vogels et al. 2019): each layer's gradient as a product of two thin matrices.
_target_: distsgd.algorithms.compression.power_sgd.PowerSGD
rank: 4                    # the number of columns of both matrices
feedback: true             # add the compression error to the next gradient
