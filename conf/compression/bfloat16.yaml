# bfloat16: the upper half of each float32.
_target_: distsgd.algorithms.compression.quantization.BFloat16
feedback: false            # add the compression error to the next message
