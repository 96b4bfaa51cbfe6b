# One node of 8 GPUs with NVLink. Use it with nodes=1 and algorithm.worker=gpu.
defaults:
  - 10gbe

inter: null                # no other nodes
intra:
  latency_s: 1.0e-5
  bandwidth: 1.0e+11       # bytes per second each way; an assumption
