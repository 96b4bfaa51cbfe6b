# ResNet-50 on H100 80GB in mixed precision (fp16), with 32 images per GPU.
# Scaled from batch size 1280 on one GPU. A real batch of 32 probably takes longer.
# Source: github.com/lambdal/deeplearning-benchmark (see results/published/gpu_throughput.csv)
defaults: [none, _self_]
of: ResNet-50 on H100 (fp16)
message_bytes: 102228128  # 4 bytes per parameter
seconds_per_gradient: 0.01147
network: {_target_: distsgd.models.resnet50, shape: [3, 224, 224], classes: 1000}
compress_on: gpu
