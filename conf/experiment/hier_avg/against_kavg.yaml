title: Hier-AVG against K-AVG
source: figure and table (recalled; unverified); claim hier-kavg from the abstract
notes:
  - The paper shows training accuracy too; it is not recorded here.
  - Top-1 is measured on the mean of the learners' models, even between global averages.
  - On CIFAR-10, Hier-AVG averages globally half as often as K-AVG. On ImageNet, both average globally every 43 steps,
    with the same epochs, learning rate and mini-batch as on CIFAR-10. These settings are unverified.
  - virtual: These eight seeds are the pilot for hier_avg/confirmation. The verdict rests on hier_avg/trial.
  - virtual: Times are for cost=resnet50_v100. hier_avg/time_per_iteration has both costs, and NCCL over TCP.
table: {by: [method], values: [top1, time_to_target_s, training_time_s]}
target: 0.8
figures:
  - {}
common:
  virtual: problem.batched=true seed=8,9,10,11,12,13,14,15 evaluation.every=0.125 evaluation.own=end
paper:
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=32 seed=0,1,2
  - algorithm=k_avg algorithm.period=16 seed=0,1,2
  - algorithm=hier_avg algorithm.K1=20 algorithm.S=4 algorithm.K2=43 nodes=4 dataset=imagenet model=resnet50 seed=0,1,2
  - algorithm=k_avg algorithm.period=43 nodes=4 dataset=imagenet model=resnet50 seed=0,1,2
virtual:
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=32
  - algorithm=k_avg algorithm.period=16
laptop:
  - algorithm=hier_avg algorithm.K1=2 algorithm.S=2 algorithm.K2=16 seed=0,1,2
  - algorithm=k_avg algorithm.period=8 seed=0,1,2
