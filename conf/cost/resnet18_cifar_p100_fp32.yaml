# ResNet-18 for CIFAR-10 on P100 in fp32, with 64 images per GPU.
# Source: github.com/stanford-futuredata/gavel (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: ResNet-18 for CIFAR-10 on P100 (fp32)
message_bytes: 44695848  # 4 bytes per parameter
seconds_per_gradient: 0.04482
network: {_target_: distsgd.models.resnet18_cifar, shape: [3, 32, 32], classes: 10}
compress_on: gpu
