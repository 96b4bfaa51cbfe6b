# GPT 125M on A100 80GB in mixed precision (bf16), with 32 sequences of 2048 tokens per GPU.
# Measured on MPT with FSDP on 8 GPUs, so the time includes communication inside the node.
# Source: github.com/mosaicml/llm-foundry (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: GPT 125M on A100 (bf16)
message_bytes: 501245952  # 4 bytes per parameter
seconds_per_gradient: 0.4624
network: {_target_: distsgd.models.gpt, shape: [2048], classes: 50368, layers: 12, heads: 12, width: 768}
compress_on: gpu
