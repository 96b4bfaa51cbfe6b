title: Three times the epochs, in the time that AllReduce needs
source: Table 5; claim sgp-budget
notes:
  - The longer runs drop their rate after a third, two thirds and eight ninths of their epochs. Their warm-up stays the same.
  - As in the paper, each message of osgp is added one step late, and AD-PSGD draws its neighbours at random.
  - virtual: All methods have AllReduce's learning rate. Times are for the paper's own system, as in sgp/scaling. The
      design and the seeds were fixed before these runs. No claim names AD-PSGD, so it has half the seeds.
table: {by: [method, epochs], values: [train_top1, top1, epoch_time_s, training_time_s]}
figures:
  - {x: time, y: error, by: [method]}
common:
  paper: nodes=32 seed=0
  timing: nodes=32 seed=0
  virtual: nodes=32 evaluation.every=3 optimizer.reference_lr=0.025 problem.batched=true cluster=sgp_2018 cost=resnet50_v100_2018
  laptop: nodes=4 seed=0 evaluation.every=3 optimizer.reference_lr=0.4
paper:
  - algorithm=allreduce
  - methods: &methods
      - &adpsgd algorithm=adpsgd algorithm.random_neighbour=true
      - algorithm=sgp topology.both_ways=true
      - algorithm=osgp algorithm.merge=exact topology.both_ways=true
    length: ["epochs=270 schedule.milestones=[90,180,240]"]
timing:
  - algorithm=allreduce
  - methods: *methods
    schedule: ["schedule.milestones=[90,180,240]"]
virtual:
  - algorithm=allreduce seed=range(20,28)
  - methods:
      - algorithm=adpsgd algorithm.random_neighbour=true seed=range(20,24)
      - algorithm=sgp seed=range(20,28)
      - algorithm=osgp algorithm.merge=exact seed=range(20,28)
    length: ["epochs=36 schedule.milestones=[12,24,32]"]
laptop:
  - algorithm=allreduce
  - methods: [*adpsgd, algorithm=sgp, algorithm=osgp algorithm.merge=exact]
    length: ["epochs=54 schedule.milestones=[18,36,48]"]
