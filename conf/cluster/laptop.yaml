# Processes on one machine without GPUs. These values are guesses; `experiments calibrate` measures your machine.
defaults:
  - 10gbe

gpus_per_node: 1
inter:
  latency_s: 1.0e-4
  bandwidth: 1.0e+9        # bytes per second: gloo over the loopback interface
