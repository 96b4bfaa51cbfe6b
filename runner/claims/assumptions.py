"""Assumptions about the cluster and the GPU. A claim about time is checked under each of them."""

from typing import Any

Conditions = dict[str, Any]  # settings that select runs; __ stands for the dot in a key
Named = dict[str, Conditions]

# The two options of `cost` for ResNet-50 on V100, with their times for 32 images.
SYSTEM_OF_2019, GPU_ALONE = "resnet50_v100", "resnet50_v100_fp32"
COSTS = {SYSTEM_OF_2019: "271 ms", GPU_ALONE: "87 ms"}
COSTS_NOTE = (
    f"ResNet-50 on a V100 has two costs for 32 images. cost={SYSTEM_OF_2019} takes 271 ms, as a whole system did in "
    f"2019, including data loading. cost={GPU_ALONE} takes 87 ms, the time of the GPU alone."
)

IDEAL_CLUSTER: Conditions = {
    "cluster": "10gbe",
    "cluster__inter__efficiency": 1.0,
    "cluster__compute__distribution": "constant",
    "cluster__compute__sleep_ranks": [],
}
IDEAL = IDEAL_CLUSTER | {"cost__overlap_backward": False}
# Each assumption lists how it differs from IDEAL.
NO_OVERLAP: Named = {"ideal links, gradients reduced after the backward pass": {}}
OVERLAP: Named = {"ideal links, gradients reduced during the backward pass": {"cost__overlap_backward": True}}
LINKS: Named = {  # the lowest medians in results/simulator/link_efficiency.txt
    "link efficiency of gloo (0.94, all-reduce 0.89)": {"cluster": "10gbe_gloo", "cluster__inter__efficiency": 0.94}
}
NCCL: Named = {"NCCL over TCP": {"cluster": "cloud_10g", "cluster__inter__efficiency": 0.956}}
SLEEPING: Conditions = {"cluster__compute__sleep_ranks": [3]}  # an option in the code of Jin et al. 2016
STRAGGLER: Named = {"one GPU sleeps 0 to 0.3 s after each gradient": SLEEPING}
# Our choice: the papers do not say how gradient times vary.
NOISE: Named = {"gradient times lognormal, sigma 0.1": {"cluster__compute__distribution": "lognormal"}}
CLUSTERS = NO_OVERLAP | OVERLAP | LINKS | NCCL | STRAGGLER | NOISE
