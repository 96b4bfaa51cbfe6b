"""The settings with which `offload` is rehearsed. Each keeps another kind of state."""

OFFLOADING = [
    "algorithm=diloco algorithm.period=2",
    "algorithm=diloco algorithm.period=2 compression=int8",
    "algorithm=diloco algorithm.period=2 compression=top_k",
    "algorithm=diloco algorithm.period=2 algorithm.outer_beta2=0.9",
    "algorithm=diloco algorithm.period=2 algorithm.dropped=0.4",
    "algorithm=streaming_diloco algorithm.period=2",
    "algorithm=streaming_diloco algorithm.period=2 compression=int4",
    "algorithm=split_local_sgd algorithm.period=2",
    "algorithm=split_local_sgd algorithm.period=2 algorithm.overlap=1",
    "algorithm=eager_diloco algorithm.period=2",
    "algorithm=sparseloco algorithm.period=2",
    "algorithm=slowmo algorithm.period=2",
    "algorithm=local_sgd algorithm.period=2 compression=int8",
    "algorithm=allreduce compression=power_sgd",
]
