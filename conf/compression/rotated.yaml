# Integers of 2, 3, 4 or 8 bits, after a random rotation of each block of 128 values.
_target_: distsgd.algorithms.compression.rotation.Rotated
bits: 4                    # 2 | 3 | 4 | 8
feedback: true             # add the compression error to the next message
