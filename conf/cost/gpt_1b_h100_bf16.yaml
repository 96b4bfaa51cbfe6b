# GPT 1.3B on H100 80GB in mixed precision (bf16), with 14 sequences of 2048 tokens per GPU.
# Measured on MPT with FSDP on 8 GPUs, so the time includes communication inside the node.
# Source: github.com/mosaicml/llm-foundry (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: GPT 1.3B on H100 (bf16)
message_bytes: 5263802368  # 4 bytes per parameter
seconds_per_gradient: 0.6308
network: {_target_: distsgd.models.gpt, shape: [2048], classes: 50368, layers: 24, heads: 16, width: 2048}
compress_on: gpu
