title: Accuracy by number of nodes
source: Table 1, and Figure 1c of the workshop paper; claims sgp-accuracy and sgp-small
notes:
  - The workshop paper's values are those of the best epoch, and ours those of the last. The paper's other task, WMT16
    translation with a Transformer, is not reproduced.
  - D-PSGD takes its step before it averages, as in SGP's released code.
  - At the virtual scale, learning rates are tuned for each method and number of nodes. sgp with overlap uses the rate
    of sgp.
  - allreduce and sgp have eight seeds at the virtual scale, because three were inconclusive on an earlier task.
  - virtual: The verdicts rest on sgp/trial, and show these runs beside it.
  - virtual: Times are for cost=resnet50_v100. sgp/curves has those of the paper's system.
table: {by: [method, nodes], values: [top1, epoch_time_s, training_time_s]}
figures:
  - {x: nodes, y: top1, by: [method], published: sgp}
paper:
  - methods:
      - algorithm=allreduce
      - algorithm=sgp topology.both_ways=true
      - algorithm=dpsgd algorithm.order=adapt_then_combine algorithm.in_turns=true
      - algorithm=sgp topology.both_ways=true algorithm.overlap=1
    sizes: ["nodes=4,8,16,32 seed=0,1,2"]
virtual:
  - methods:
      - algorithm=allreduce,sgp seed=0,1,2,3,4,5,6,7
      - algorithm=dpsgd algorithm.order=adapt_then_combine seed=0,1,2
      - algorithm=sgp algorithm.overlap=1 seed=0,1,2
    sizes: [nodes=4, nodes=8 problem.batched=true, nodes=16 problem.batched=true, nodes=32 problem.batched=true]
laptop:
  - methods: ["algorithm=allreduce,sgp", algorithm=dpsgd algorithm.order=adapt_then_combine]
    sizes: ["nodes=2,4 seed=0,1,2 evaluation.every=3"]
