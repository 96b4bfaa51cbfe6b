# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.
# 2 cores, torch 2.15.0+cu132, load average at the start 1.6.
bfloat16: {mean_of_2_s: 0.0673, mean_of_8_s: 0.0552, encode_s: 0.0618, decode_s: 0.0371, feedback: false}
int8: {mean_of_2_s: 0.1164, mean_of_8_s: 0.1910, encode_s: 0.0626, decode_s: 0.0711, feedback: false}
int4: {mean_of_2_s: 0.1958, mean_of_8_s: 0.1629, encode_s: 0.0554, decode_s: 0.0669, feedback: false}
sign: {mean_of_2_s: 0.1752, mean_of_8_s: 0.1580, encode_s: 0.1107, decode_s: 0.0780, feedback: true}
top_k: {mean_of_2_s: 0.2428, mean_of_8_s: 0.2459, encode_s: 0.0681, decode_s: 0.0674, feedback: true}
random_k: {mean_of_2_s: 0.5721, mean_of_8_s: 0.2353, encode_s: 0.0440, decode_s: 0.0727, feedback: true}
power_sgd: {mean_of_2_s: 0.1149, mean_of_8_s: 0.1568, encode_s: 0.0000, decode_s: 0.0000, feedback: true}
