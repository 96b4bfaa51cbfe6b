# Learning rates per 256 images, by scale and method. Written by scripts/choose_rates.py; do not edit.
laptop:
  algorithm=allreduce: 0.4
  algorithm=dpsgd: 0.8
  algorithm=sgp: 1.6
trial_virtual:
  nodes=16: 0.05
  nodes=32: 0.05
  nodes=4: 0.05
  nodes=8: 0.05
virtual:
  algorithm=allreduce nodes=16: 0.05
  algorithm=allreduce nodes=32: 0.025
  algorithm=allreduce nodes=4: 0.1
  algorithm=allreduce nodes=8: 0.1
  algorithm=dpsgd nodes=16: 0.025
  algorithm=dpsgd nodes=32: 0.025
  algorithm=dpsgd nodes=4: 0.1
  algorithm=dpsgd nodes=8: 0.05
  algorithm=sgp nodes=16: 0.05
  algorithm=sgp nodes=32: 0.025
  algorithm=sgp nodes=4: 0.1
  algorithm=sgp nodes=8: 0.1
