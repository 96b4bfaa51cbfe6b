# ResNet-50 as the SGP paper's code ran it, with 32 images per GPU. Use it with cluster=sgp_2018.
# An iteration on one node takes 228 ms. The copies to the host belong to messages, so the cluster has them.
# results/published/systems.csv has the sources.
defaults: [none, _self_]
of: ResNet-50 with the SGP paper's code
message_bytes: 102228128  # 4 bytes per parameter
seconds_per_gradient: 0.228
network: {_target_: distsgd.models.resnet50, shape: [3, 224, 224], classes: 1000}
overlap_backward: false   # the all-reduce begins after the optimizer's step
compress_on: gpu
