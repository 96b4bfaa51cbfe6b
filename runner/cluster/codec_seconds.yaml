# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.
# 2 cores, torch 2.15.0+cu132, load average at the start 1.5.
bfloat16: {mean_of_2_s: 0.0922, mean_of_8_s: 0.0753, encode_s: 0.0697, decode_s: 0.0337, feedback: false}
int8: {mean_of_2_s: 0.0855, mean_of_8_s: 0.0743, encode_s: 0.0264, decode_s: 0.0372, feedback: false}
int4: {mean_of_2_s: 0.0943, mean_of_8_s: 0.1018, encode_s: 0.0389, decode_s: 0.0625, feedback: false}
sign: {mean_of_2_s: 0.1602, mean_of_8_s: 0.1238, encode_s: 0.0999, decode_s: 0.0811, feedback: true}
top_k: {mean_of_2_s: 0.1946, mean_of_8_s: 0.1940, encode_s: 0.0742, decode_s: 0.0561, feedback: true}
random_k: {mean_of_2_s: 0.3140, mean_of_8_s: 0.1916, encode_s: 0.0528, decode_s: 0.0593, feedback: true}
power_sgd: {mean_of_2_s: 0.1142, mean_of_8_s: 0.1126, encode_s: 0.0000, decode_s: 0.0000, feedback: true}
