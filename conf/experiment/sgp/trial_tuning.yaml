title: Learning rates for the trial
source: not in the paper, which uses 0.1 per 256 images for all methods
notes:
  - AllReduce gets the same five rates on each number of nodes, and a seed reserved for tuning. The runs are as long as
    those of sgp/trial. They are evaluated only at the end, so the highest final top-1 wins.
table: {by: [nodes, lr], values: [top1]}
of: trial_tuning_{scale}
by: [nodes]
common:
  virtual: algorithm=allreduce seed=100 optimizer.reference_lr=0.025,0.05,0.1,0.2,0.4
virtual:
  - nodes=4
  - nodes=8
  - nodes=16
  - nodes=32
