# Learning rates, by scale and method. Written by scripts/choose_rates.py; do not edit.
key: optimizer.lr
laptop:
  algorithm=allreduce: 0.005
  algorithm=allreduce_then_diloco: 0.005
  algorithm=post_local_sgd: 0.005
virtual:
  algorithm=allreduce: 0.01
  algorithm=allreduce_then_diloco: 0.01
  algorithm=allreduce_then_noloco: 0.01
  algorithm=post_local_sgd: 0.01
