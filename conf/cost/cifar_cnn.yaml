# Times a run as if it trained the SASGD paper's CIFAR-10 network (models.cifar_cnn) with batch size 64.
_target_: distsgd.runner.cluster.cost.Cost
of: the 506,378-parameter CIFAR-10 network
message_bytes: 2025512     # 506,378 parameters x 4
seconds_per_gradient: 0.005  # an assumption: 64 images x 19.2 M multiply-adds x 2 x 3 (backward twice the forward) at 1.5 TFLOP/s
network: {_target_: distsgd.models.cifar_cnn, shape: [3, 32, 32], classes: 10}
overlap_backward: false    # in 2017, the all-reduce began after the backward pass
backward_share: 0.6667     # an assumption, as in cost=resnet50_v100
bucket_bytes: 26214400     # the default of torch's DDP
first_bucket_bytes: 1048576
compress_on: null          # charge the time to compress: cpu (measured) | gpu (an estimate); null: it takes no time
compress_bandwidth: null   # your own speed: uncompressed bytes per second in a mean of two workers; null: built in
gpu_memory_bandwidth: 1.5e+12 # bytes per second, for compress_on=gpu; about that of an A100
