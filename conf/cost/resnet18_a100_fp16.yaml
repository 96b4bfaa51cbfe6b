# ResNet-18 on A100 in fp16, with 32 images per GPU.
# Scaled from batch size 12 on one GPU. A real batch of 32 probably takes less time.
# Source: github.com/ryujaehun/pytorch-gpu-benchmark (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: ResNet-18 on A100 (fp16)
message_bytes: 46758048  # 4 bytes per parameter
seconds_per_gradient: 0.03573
network: {_target_: distsgd.models.resnet18, shape: [3, 224, 224], classes: 1000}
compress_on: gpu
