# GPT 2.7B on A100 80GB in mixed precision (bf16), with 10 sequences of 2048 tokens per GPU.
# Measured on MPT with FSDP on 8 GPUs, so the time includes communication inside the node.
# Source: github.com/mosaicml/llm-foundry (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: GPT 2.7B on A100 (bf16)
message_bytes: 10607349760  # 4 bytes per parameter
seconds_per_gradient: 1.894
network: {_target_: distsgd.models.gpt, shape: [2048], classes: 50368, layers: 32, heads: 20, width: 2560}
compress_on: gpu
