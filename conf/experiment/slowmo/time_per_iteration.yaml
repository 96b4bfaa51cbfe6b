title: Time per iteration with and without SlowMo
source: table of time per iteration, ResNet-50 on ImageNet, 32 nodes of 8 GPUs, 10 Gbit/s Ethernet (from the paper's
  text)
notes:
  - virtual: The simulator's gradient time is the published time of osgp, because that time depends least on the
      network.
  - A worker of local SGD is a node whose GPUs average their gradients, as in SGP. This is unverified.
table: {values: [iteration_time_s, wait_share]}
common:
  paper: dataset=imagenet model=resnet50 gpus_per_node=8 batch_size=32 epochs=90 schedule.milestones=[30,60,80] seed=0
  timing: dataset=imagenet model=resnet50 gpus_per_node=8 batch_size=32 schedule.milestones=[30,60,80] seed=0
  virtual: problem=none gpus_per_node=8 batch_size=32 epochs=1
  laptop: epochs=2 schedule.milestones=[1] seed=0,1,2 evaluation.every=2
paper: &lines
  - algorithm=allreduce,sgp,osgp,slowmo_sgp,slowmo_osgp
  - algorithm=slowmo algorithm.worker=node
  - algorithm=local_sgd algorithm.period=12 algorithm.worker=node
timing: *lines
virtual: *lines
laptop: *lines
