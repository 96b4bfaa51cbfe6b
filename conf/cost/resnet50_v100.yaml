# ResNet-50 on a V100 system of 2019, with 32 images per GPU. The 0.271 s are a whole iteration of Overlap SGP on
# 32 nodes of 8 V100s (results/published/slowmo.csv), and this preset counts all of it as compute time.
# For the time of one V100 alone, use cost=resnet50_v100_fp32.
_target_: distsgd.runner.cluster.cost.Cost
of: ResNet-50 on V100
message_bytes: 102228128   # 25,557,032 parameters x 4
seconds_per_gradient: 0.271
network: {_target_: distsgd.models.resnet50, shape: [3, 224, 224], classes: 1000}
overlap_backward: true     # today's DDP; false for the systems of 2018 and 2019
backward_share: 0.6667     # an assumption: the backward pass does twice the work of the forward pass
bucket_bytes: 26214400     # the default of torch's DDP
first_bucket_bytes: 1048576
compress_on: gpu           # charge the time to compress: cpu (measured) | gpu (an estimate); null: it takes no time
compress_bandwidth: null   # your own speed: uncompressed bytes per second in a mean of two workers; null: built in
gpu_memory_bandwidth: 1.5e+12 # bytes per second, for compress_on=gpu; about that of an A100
