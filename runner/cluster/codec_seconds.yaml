# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.
# 2 cores, torch 2.15.0+cu132, load average at the start 2.3.
bfloat16: {mean_of_2_s: 0.2348, mean_of_8_s: 0.2127, encode_s: 0.1000, decode_s: 0.0972, feedback: false}
int8: {mean_of_2_s: 0.2128, mean_of_8_s: 0.1581, encode_s: 0.0896, decode_s: 0.1005, feedback: false}
int4: {mean_of_2_s: 0.2218, mean_of_8_s: 0.2661, encode_s: 0.1235, decode_s: 0.1052, feedback: false}
sign: {mean_of_2_s: 0.4963, mean_of_8_s: 0.3518, encode_s: 0.1021, decode_s: 0.0974, feedback: true}
top_k: {mean_of_2_s: 0.6054, mean_of_8_s: 0.5285, encode_s: 0.1530, decode_s: 0.0750, feedback: true}
random_k: {mean_of_2_s: 0.3750, mean_of_8_s: 0.3565, encode_s: 0.1056, decode_s: 0.1337, feedback: true}
power_sgd: {mean_of_2_s: 0.1661, mean_of_8_s: 0.1543, encode_s: 0.0000, decode_s: 0.0000, feedback: true}
