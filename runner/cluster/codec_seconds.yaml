# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.
# 2 cores, torch 2.15.0+cu132, load average at the start 4.0.
bfloat16: {mean_of_2_s: 0.1514, mean_of_8_s: 0.1544, encode_s: 0.1369, decode_s: 0.0632, feedback: false}
int8: {mean_of_2_s: 0.1471, mean_of_8_s: 0.1615, encode_s: 0.1130, decode_s: 0.0826, feedback: false}
int4: {mean_of_2_s: 0.1478, mean_of_8_s: 0.1597, encode_s: 0.0762, decode_s: 0.0710, feedback: false}
sign: {mean_of_2_s: 0.1770, mean_of_8_s: 0.1602, encode_s: 0.1111, decode_s: 0.1091, feedback: true}
top_k: {mean_of_2_s: 0.2705, mean_of_8_s: 0.3104, encode_s: 0.0988, decode_s: 0.0805, feedback: true}
random_k: {mean_of_2_s: 0.4046, mean_of_8_s: 0.3472, encode_s: 0.0624, decode_s: 0.1228, feedback: true}
power_sgd: {mean_of_2_s: 0.1964, mean_of_8_s: 0.2081, encode_s: 0.0000, decode_s: 0.0000, feedback: true}
sparse_2bit: {mean_of_2_s: 0.2493, mean_of_8_s: 0.3790, encode_s: 0.1111, decode_s: 0.0844, feedback: true}
