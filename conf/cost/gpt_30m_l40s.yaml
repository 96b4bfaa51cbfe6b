# Times a run as if it trained a GPT with 30.8 million parameters on L40S GPUs.
# github.com/Adnan082/diloco-measured measured 25.2 ms per gradient.
_target_: distsgd.runner.cluster.cost.Cost
of: a GPT of 30.8M parameters on L40S
message_bytes: 123400000
seconds_per_gradient: 0.0252
network: {_target_: distsgd.models.gpt, shape: [128], classes: 256, layers: 10, heads: 8, width: 512}  # assumed
overlap_backward: true     # all-reduce the gradient in buckets during the backward pass, as DDP does
backward_share: 0.6667     # an assumption, as in cost=resnet50_v100
bucket_bytes: 26214400     # the default of torch's DDP
first_bucket_bytes: 1048576
compress_on: gpu           # charge the time to compress: cpu (measured) | gpu (an estimate); null: it takes no time
compress_bandwidth: null   # your own speed: uncompressed bytes per second in a mean of two workers; null: built in
gpu_memory_bandwidth: 1.5e+12 # bytes per second, for compress_on=gpu; about that of an A100
