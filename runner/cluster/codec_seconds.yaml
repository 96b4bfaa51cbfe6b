# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.
# 2 cores, torch 2.15.0+cu132, load average at the start 1.0.
bfloat16: {mean_of_2_s: 0.1542, mean_of_8_s: 0.1404, encode_s: 0.0694, decode_s: 0.0543, feedback: false}
int8: {mean_of_2_s: 0.1222, mean_of_8_s: 0.1152, encode_s: 0.0940, decode_s: 0.0650, feedback: false}
int4: {mean_of_2_s: 0.1411, mean_of_8_s: 0.1520, encode_s: 0.0770, decode_s: 0.0722, feedback: false}
sign: {mean_of_2_s: 0.2854, mean_of_8_s: 0.2403, encode_s: 0.0884, decode_s: 0.0704, feedback: true}
top_k: {mean_of_2_s: 0.3930, mean_of_8_s: 0.3255, encode_s: 0.0939, decode_s: 0.0503, feedback: true}
random_k: {mean_of_2_s: 0.2363, mean_of_8_s: 0.2394, encode_s: 0.0683, decode_s: 0.0911, feedback: true}
power_sgd: {mean_of_2_s: 0.1128, mean_of_8_s: 0.1138, encode_s: 0.0000, decode_s: 0.0000, feedback: true}
