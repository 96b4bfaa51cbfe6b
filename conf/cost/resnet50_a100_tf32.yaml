# ResNet-50 on A100 80GB in tf32, with 32 images per GPU.
# Scaled from batch size 256 on one GPU. A real batch of 32 probably takes longer.
# Source: github.com/NVIDIA/DeepLearningExamples (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: ResNet-50 on A100 (tf32)
message_bytes: 102228128  # 4 bytes per parameter
seconds_per_gradient: 0.03412
network: {_target_: distsgd.models.resnet50, shape: [3, 224, 224], classes: 1000}
compress_on: gpu
