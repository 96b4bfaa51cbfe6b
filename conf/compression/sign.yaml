# EF-SignSGD (Karimireddy et al. 2019): send the sign of each value, and their mean magnitude.
_target_: distsgd.algorithms.compression.quantization.Sign
feedback: true             # add the compression error to the next message
