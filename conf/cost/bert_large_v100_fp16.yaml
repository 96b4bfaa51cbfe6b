# BERT-Large on V100 16GB in mixed precision (fp16), with 16 sequences of 384 tokens per GPU.
# Measured on one GPU with this batch size.
# Source: github.com/lambdal/deeplearning-benchmark (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: BERT-Large on V100 (fp16)
message_bytes: 1340567552  # 4 bytes per parameter
seconds_per_gradient: 0.2807
network: {_target_: distsgd.models.gpt, shape: [512], classes: 30522, layers: 24, heads: 16, width: 1024}  # similar shapes
compress_on: gpu
