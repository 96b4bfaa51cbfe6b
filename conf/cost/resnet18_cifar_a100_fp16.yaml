# ResNet-18 for CIFAR-10 on A100 in fp16, with 64 images per GPU.
# Derived from the time of a whole training run. A real batch of 64 probably takes longer.
# Source: github.com/KellerJordan/cifar10-airbench (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: ResNet-18 for CIFAR-10 on A100 (fp16)
message_bytes: 44695848  # 4 bytes per parameter
seconds_per_gradient: 0.002773
network: {_target_: distsgd.models.resnet18_cifar, shape: [3, 32, 32], classes: 10}
compress_on: gpu
