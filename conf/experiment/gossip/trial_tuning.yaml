title: Learning rates for the trial
source: not in the paper, which uses 0.1 for all methods
notes:
  - Each method and number of nodes gets the same five rates and a seed reserved for tuning, on Titan. The runs are as
    long as those of gossip/trial. The highest top-1, averaged over the run, wins.
    The table shows only the final top-1; scripts/choose_rates.py --trial prints the averages.
table: {by: [method, nodes, lr], values: [top1]}
of: trial_tuning_{scale}
by: [algorithm, nodes]
common:
  virtual: seed=100 optimizer.reference_lr=0.00625,0.0125,0.025,0.05,0.1
virtual:
  - sizes:
      - nodes=8 batch_size=32 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.3366
      - nodes=16 batch_size=16 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.1683
      - nodes=32 batch_size=8 cost=resnet18_k40_fp32 cost.seconds_per_gradient=0.08415
    methods:
      - algorithm=allreduce cost.overlap_backward=false
      - algorithm=easgd algorithm.tau=10 algorithm.budget=equal
      - algorithm=gossip_pull,gossip_push algorithm.comm_interval=1 algorithm.budget=equal
