title: Accuracy by epoch for intervals K1 between local averages and group sizes S
source: figures (recalled; unverified); claim hier-k1-s from the abstract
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
  - algorithm=hier_avg algorithm.K1=4,8 algorithm.S=4 algorithm.K2=32 seed=0,1,2
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=2 algorithm.K2=32 seed=0,1,2
  - algorithm=hier_avg algorithm.K1=4,8 algorithm.S=4 algorithm.K2=32 seed=0,1,2 model=googlenet_cifar,mobilenet_cifar,vgg19_cifar
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=2 algorithm.K2=32 seed=0,1,2 model=googlenet_cifar,mobilenet_cifar,vgg19_cifar
virtual:
  - methods: [algorithm=hier_avg algorithm.K2=32]
    intervals:
      - algorithm.K1=4 algorithm.S=4
      - algorithm.K1=8 algorithm.S=4
      - algorithm.K1=16 algorithm.S=4
      - algorithm.K1=4 algorithm.S=2
      - algorithm.K1=4 algorithm.S=8
laptop:
  - methods: ["algorithm=hier_avg algorithm.K2=8 seed=0,1,2"]
    intervals:
      - algorithm.K1=1 algorithm.S=2
      - algorithm.K1=2 algorithm.S=2
      - algorithm.K1=4 algorithm.S=2
      - algorithm.K1=2 algorithm.S=1
      - algorithm.K1=2 algorithm.S=4
