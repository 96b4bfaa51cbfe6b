# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.
# 2 cores, torch 2.15.0+cu132, load average at the start 1.0.
bfloat16: {mean_of_2_s: 0.0935, mean_of_8_s: 0.0864, encode_s: 0.0670, decode_s: 0.0551, feedback: false}
int8: {mean_of_2_s: 0.1131, mean_of_8_s: 0.1087, encode_s: 0.0530, decode_s: 0.0631, feedback: false}
int4: {mean_of_2_s: 0.1732, mean_of_8_s: 0.1943, encode_s: 0.0777, decode_s: 0.0812, feedback: false}
sign: {mean_of_2_s: 0.2452, mean_of_8_s: 0.1679, encode_s: 0.1039, decode_s: 0.1376, feedback: true}
top_k: {mean_of_2_s: 0.3177, mean_of_8_s: 0.2556, encode_s: 0.0978, decode_s: 0.0828, feedback: true}
random_k: {mean_of_2_s: 0.3828, mean_of_8_s: 0.4013, encode_s: 0.1052, decode_s: 0.1907, feedback: true}
power_sgd: {mean_of_2_s: 0.1907, mean_of_8_s: 0.1920, encode_s: 0.0000, decode_s: 0.0000, feedback: true}
sparse_2bit: {mean_of_2_s: 0.2396, mean_of_8_s: 0.3376, encode_s: 0.1345, decode_s: 0.0776, feedback: true}
# From a separate measurement, in which int8 took 0.103, 0.129, 0.088 and 0.071.
rotated: {mean_of_2_s: 0.767, mean_of_8_s: 0.658, encode_s: 0.303, decode_s: 0.174, feedback: true}
