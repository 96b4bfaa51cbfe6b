# Integers of 4 bits, with a scale for each block of them.
_target_: distsgd.algorithms.compression.quantization.Quantized
bits: 4
block: 256                 # numbers that share a scale
feedback: false            # add the compression error to the next message
