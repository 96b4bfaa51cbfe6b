# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.
# 2 cores, torch 2.15.0+cu132, load average at the start 2.6.
bfloat16: {mean_of_2_s: 0.0830, mean_of_8_s: 0.0704, encode_s: 0.0547, decode_s: 0.0350, feedback: false}
int8: {mean_of_2_s: 0.0720, mean_of_8_s: 0.0916, encode_s: 0.0316, decode_s: 0.0532, feedback: false}
int4: {mean_of_2_s: 0.1091, mean_of_8_s: 0.1587, encode_s: 0.0470, decode_s: 0.0508, feedback: false}
sign: {mean_of_2_s: 0.1188, mean_of_8_s: 0.1269, encode_s: 0.0843, decode_s: 0.0857, feedback: true}
top_k: {mean_of_2_s: 0.2896, mean_of_8_s: 0.2613, encode_s: 0.0861, decode_s: 0.0736, feedback: true}
random_k: {mean_of_2_s: 0.2920, mean_of_8_s: 0.3040, encode_s: 0.0795, decode_s: 0.1007, feedback: true}
power_sgd: {mean_of_2_s: 0.1741, mean_of_8_s: 0.1990, encode_s: 0.0000, decode_s: 0.0000, feedback: true}
