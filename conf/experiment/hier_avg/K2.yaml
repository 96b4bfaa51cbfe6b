title: Accuracy by epoch for intervals K2 between global averages
source: figure (recalled; unverified); claim hier-k2 from the abstract
notes:
  - The paper shows training accuracy too; it is not recorded here.
  - Top-1 is measured on the mean of the learners' models, even between global averages.
  - virtual: There are eight seeds. The last five were added because three were inconclusive, so an interval that barely
      excludes zero is weak evidence. The verdicts use the seeds of hier_avg/trial, which were fixed in advance.
  - virtual: Times are for cost=resnet50_v100. hier_avg/time_per_iteration has both costs, and NCCL over TCP.
table: {by: [method], values: [top1, time_to_target_s, training_time_s]}
target: 0.8
figures:
  - {}
common:
  virtual: problem.batched=true seed=0,1,2,3,4,5,6,7 evaluation.every=0.125 evaluation.own=end
paper:
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=8,16,32 seed=0,1,2 nodes=4,8,16
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=8,16,32 seed=0,1,2 model=googlenet_cifar,mobilenet_cifar,vgg19_cifar
virtual:
  - methods: [algorithm=hier_avg algorithm.K1=4 algorithm.S=4]
    intervals: [algorithm.K2=8, algorithm.K2=16, algorithm.K2=32]
laptop:
  - methods: ["algorithm=hier_avg algorithm.K1=2 algorithm.S=2 seed=0,1,2"]
    intervals: [algorithm.K2=4, algorithm.K2=8, algorithm.K2=16]
