title: Error against time
source: Figure 1a of the workshop paper; sgp/curves has all sizes
notes:
  - As in the authors' code, D-PSGD takes its step before it averages, and two neighbours send one after the other.
  - virtual: Times are for the paper's own system, calibrated as in sgp/scaling.
table: {by: [method, nodes], values: [top1, epoch_time_s, training_time_s]}
figures:
  - {x: time, y: error, by: [algorithm, nodes]}
common:
  virtual: cluster=sgp_2018 cost=resnet50_v100_2018 seed=0,1,2
paper:
  - methods:
      - algorithm=allreduce
      - algorithm=sgp topology.both_ways=true
      - algorithm=dpsgd algorithm.order=adapt_then_combine algorithm.in_turns=true
    sizes: ["nodes=4,32 seed=0"]
virtual:
  - sizes: [nodes=4, nodes=32 problem.batched=true]
    methods:
      - algorithm=allreduce,sgp
      - algorithm=dpsgd algorithm.order=adapt_then_combine algorithm.in_turns=true
laptop:
  - methods: ["algorithm=allreduce,sgp", algorithm=dpsgd algorithm.order=adapt_then_combine]
    sizes: ["nodes=4 seed=0,1,2 evaluation.every=3"]
