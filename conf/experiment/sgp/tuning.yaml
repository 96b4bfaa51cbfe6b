title: Learning rates by method and number of nodes
source: not in the paper, which uses 0.1 per 256 images for all methods
notes:
  - D-PSGD takes its step before it averages, as in SGP's released code.
  - Each method and number of nodes gets the same grid and a seed reserved for tuning. sgp with overlap uses the rate of
    sgp.
table: {by: [method, nodes, lr], values: [top1]}
of: tuning_{scale}
by: [algorithm, nodes]
common:
  virtual: seed=100 evaluation.every=12 optimizer.reference_lr=0.00625,0.0125,0.025,0.05,0.1,0.2
virtual:
  - sizes: [nodes=4, nodes=8 problem.batched=true, nodes=16 problem.batched=true, nodes=32 problem.batched=true]
    methods: &methods ["algorithm=allreduce,sgp", algorithm=dpsgd algorithm.order=adapt_then_combine]
laptop:
  - methods: *methods
    sizes: ["nodes=4 seed=100 evaluation.every=18 optimizer.reference_lr=0.2,0.4,0.8,1.6,3.2"]
