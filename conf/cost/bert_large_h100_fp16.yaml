# BERT-Large on H100 80GB in mixed precision (fp16), with 16 sequences of 384 tokens per GPU.
# Scaled from batch size 112 on one GPU. A real batch of 16 probably takes longer.
# Source: github.com/lambdal/deeplearning-benchmark (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: BERT-Large on H100 (fp16)
message_bytes: 1340567552  # 4 bytes per parameter
seconds_per_gradient: 0.05145
network: {_target_: distsgd.models.gpt, shape: [512], classes: 30522, layers: 24, heads: 16, width: 1024}  # similar shapes
compress_on: gpu
