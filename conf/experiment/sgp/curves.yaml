title: Training and validation curves on 4 to 32 nodes
source: Figures 1a, 1b and D.1 to D.3, and the hours of Table 1
notes:
  - The paper draws training errors, and we the training top-1 on a sample. Its Figure D.3 shows the range of the nodes'
    errors, and we the worst node.
  - As in the authors' code, D-PSGD takes its step before it averages, and two neighbours send one after the other.
  - virtual: Times are for the paper's own system, as in sgp/scaling.
table: {by: [method, nodes], values: [train_top1, top1, top1_worst_worker, epoch_time_s, training_time_s]}
figures:
  - {x: step, y: train_top1, by: [algorithm], panels: nodes}
  - {x: time, y: train_top1, by: [algorithm], panels: nodes}
  - {x: time, y: error, by: [algorithm], panels: nodes}
  - {x: epoch, y: top1_worst_worker, by: [algorithm], panels: nodes}
common:
  virtual: cluster=sgp_2018 cost=resnet50_v100_2018 seed=0,1,2
paper:
  - methods:
      - algorithm=allreduce
      - algorithm=sgp topology.both_ways=true
      - &dpsgd algorithm=dpsgd algorithm.order=adapt_then_combine algorithm.in_turns=true
    sizes: ["nodes=4,8,16,32 seed=0"]
virtual:
  - sizes: [nodes=4, nodes=8 problem.batched=true, nodes=16 problem.batched=true, nodes=32 problem.batched=true]
    methods: ["algorithm=allreduce,sgp", *dpsgd]
laptop:
  - methods: ["algorithm=allreduce,sgp", algorithm=dpsgd algorithm.order=adapt_then_combine]
    sizes: ["nodes=2,4 seed=0,1,2 evaluation.every=3"]
