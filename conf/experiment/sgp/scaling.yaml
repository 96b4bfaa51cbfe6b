title: Time per iteration by number of nodes, Ethernet and InfiniBand
source: figure; axes from the authors' plotting code; claims sgp-speed and sgp-scaling from the abstracts
notes:
  - D-PSGD takes its step before it averages, as in SGP's released code.
  - virtual: Links are ideal, and communication does not overlap with the backward pass; sgp/assumptions varies both.
      Hollow markers are published values from the SlowMo paper. The simulator's gradient time is calibrated on sgp with
      overlap=1.
table: {values: [iteration_time_s, samples_per_s, speedup, scaling_efficiency]}
figures:
  - {x: nodes, y: time_per_iteration, published: slowmo}
common:
  virtual: problem=none gpus_per_node=8 batch_size=32 epochs=1 nodes=4,8,16,32 seed=0,1,2
paper:
  - methods: ["algorithm=allreduce,sgp", algorithm=dpsgd algorithm.order=adapt_then_combine]
    sizes: ["nodes=4,8,16,32 seed=0"]
virtual:
  - algorithm=allreduce,sgp
  - algorithm=dpsgd algorithm.order=adapt_then_combine
  - algorithm=sgp algorithm.overlap=1
  - algorithm=allreduce,sgp cluster=infiniband_100g
laptop:
  - algorithm=allreduce,sgp nodes=1,2,4 seed=0 evaluation.every=18
