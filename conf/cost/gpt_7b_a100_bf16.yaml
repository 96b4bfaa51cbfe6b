# GPT 6.7B on A100 80GB in mixed precision (bf16), with 6 sequences of 2048 tokens per GPU.
# Measured on MPT with FSDP on 8 GPUs, so the time includes communication inside the node.
# Source: github.com/mosaicml/llm-foundry (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: GPT 6.7B on A100 (bf16)
message_bytes: 26635436032  # 4 bytes per parameter
seconds_per_gradient: 2.648
network: {_target_: distsgd.models.gpt, shape: [2048], classes: 50368, layers: 32, heads: 32, width: 4096}
compress_on: gpu
