# CPU seconds for 100 MB, from `python scripts/benchmark_codecs.py --write`.
# 2 cores, torch 2.15.0+cu132, load average at the start 0.0.
bfloat16: {mean_of_2_s: 0.1065, mean_of_8_s: 0.0971, encode_s: 0.0756, decode_s: 0.0517, feedback: false}
int8: {mean_of_2_s: 0.0949, mean_of_8_s: 0.0972, encode_s: 0.0493, decode_s: 0.0642, feedback: false}
int4: {mean_of_2_s: 0.1370, mean_of_8_s: 0.1293, encode_s: 0.0539, decode_s: 0.0773, feedback: false}
sign: {mean_of_2_s: 0.1881, mean_of_8_s: 0.1554, encode_s: 0.1517, decode_s: 0.1165, feedback: true}
top_k: {mean_of_2_s: 0.2484, mean_of_8_s: 0.2377, encode_s: 0.0804, decode_s: 0.0469, feedback: true}
random_k: {mean_of_2_s: 0.3647, mean_of_8_s: 0.3275, encode_s: 0.0686, decode_s: 0.1231, feedback: true}
power_sgd: {mean_of_2_s: 0.1779, mean_of_8_s: 0.1792, encode_s: 0.0000, decode_s: 0.0000, feedback: true}
sparse_2bit: {mean_of_2_s: 0.1301, mean_of_8_s: 0.1384, encode_s: 0.0986, decode_s: 0.0783, feedback: true}
