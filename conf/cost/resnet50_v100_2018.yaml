# ResNet-50 as the SGP paper's code ran it, with 32 images per GPU. Use it with cluster=sgp_2018.
# An iteration without messages takes 0.31 s: the paper's 228 ms for one node, and our estimates of 18 ms to copy the
# model to the host and back, and 64 ms to join it into one vector there.
# results/published/systems.csv has the sources.
defaults: [none, _self_]
of: ResNet-50 with the SGP paper's code
message_bytes: 102228128  # 4 bytes per parameter
seconds_per_gradient: 0.31
network: {_target_: distsgd.models.resnet50, shape: [3, 224, 224], classes: 1000}
overlap_backward: false   # the all-reduce begins after the optimizer's step
compress_on: gpu
