# Learning rates per 256 images, by scale and method. Written by scripts/choose_rates.py; do not edit.
laptop:
  algorithm=allreduce: 0.8
  algorithm=easgd: 0.8
  algorithm=gossip_pull: 0.8
  algorithm=gossip_push: 0.8
trial_virtual:
  algorithm=allreduce nodes=16: 0.025
  algorithm=allreduce nodes=32: 0.1
  algorithm=allreduce nodes=8: 0.025
  algorithm=easgd nodes=16: 0.025
  algorithm=easgd nodes=32: 0.0125
  algorithm=easgd nodes=8: 0.025
  algorithm=gossip_pull nodes=16: 0.05
  algorithm=gossip_pull nodes=32: 0.05
  algorithm=gossip_pull nodes=8: 0.05
  algorithm=gossip_push nodes=16: 0.05
  algorithm=gossip_push nodes=32: 0.05
  algorithm=gossip_push nodes=8: 0.05
virtual:
  algorithm=allreduce nodes=128: 0.1
  algorithm=allreduce nodes=16: 0.05
  algorithm=allreduce nodes=32: 0.1
  algorithm=allreduce nodes=64: 0.05
  algorithm=allreduce nodes=8: 0.1
  algorithm=easgd nodes=128: 0.003125
  algorithm=easgd nodes=128 cost=resnet18_a100_fp16: 0.003125
  algorithm=easgd nodes=128 cost=resnet18_k40_fp32: 0.003125
  algorithm=easgd nodes=16: 0.025
  algorithm=easgd nodes=16 cost=resnet18_a100_fp16: 0.025
  algorithm=easgd nodes=16 cost=resnet18_k40_fp32: 0.025
  algorithm=easgd nodes=32: 0.025
  algorithm=easgd nodes=32 cost=resnet18_a100_fp16: 0.0125
  algorithm=easgd nodes=32 cost=resnet18_k40_fp32: 0.0125
  algorithm=easgd nodes=64: 0.00625
  algorithm=easgd nodes=8: 0.05
  algorithm=easgd nodes=8 cost=resnet18_a100_fp16: 0.025
  algorithm=easgd nodes=8 cost=resnet18_k40_fp32: 0.025
  algorithm=gossip_pull nodes=128: 0.025
  algorithm=gossip_pull nodes=128 cost=resnet18_a100_fp16: 0.025
  algorithm=gossip_pull nodes=128 cost=resnet18_k40_fp32: 0.025
  algorithm=gossip_pull nodes=16: 0.05
  algorithm=gossip_pull nodes=16 cost=resnet18_a100_fp16: 0.05
  algorithm=gossip_pull nodes=16 cost=resnet18_k40_fp32: 0.05
  algorithm=gossip_pull nodes=32: 0.05
  algorithm=gossip_pull nodes=32 cost=resnet18_a100_fp16: 0.05
  algorithm=gossip_pull nodes=32 cost=resnet18_k40_fp32: 0.05
  algorithm=gossip_pull nodes=64: 0.025
  algorithm=gossip_pull nodes=8: 0.1
  algorithm=gossip_pull nodes=8 cost=resnet18_a100_fp16: 0.1
  algorithm=gossip_pull nodes=8 cost=resnet18_k40_fp32: 0.1
  algorithm=gossip_push nodes=128: 0.00625
  algorithm=gossip_push nodes=128 cost=resnet18_a100_fp16: 0.0125
  algorithm=gossip_push nodes=128 cost=resnet18_k40_fp32: 0.025
  algorithm=gossip_push nodes=16: 0.05
  algorithm=gossip_push nodes=16 cost=resnet18_a100_fp16: 0.05
  algorithm=gossip_push nodes=16 cost=resnet18_k40_fp32: 0.05
  algorithm=gossip_push nodes=32: 0.05
  algorithm=gossip_push nodes=32 cost=resnet18_a100_fp16: 0.05
  algorithm=gossip_push nodes=32 cost=resnet18_k40_fp32: 0.05
  algorithm=gossip_push nodes=64: 0.0125
  algorithm=gossip_push nodes=8: 0.05
  algorithm=gossip_push nodes=8 cost=resnet18_a100_fp16: 0.05
  algorithm=gossip_push nodes=8 cost=resnet18_k40_fp32: 0.05
