title: Special cases of Hier-AVG that equal other methods
source: claim hier-general from the abstract; we derived the values of K1, K2 and S
notes:
  - Two epochs at one learning rate are enough to see whether iterates are the same.
table: {by: [method], values: [top1, loss_mean_model]}
common:
  paper: seed=0,1,2
  virtual: problem.batched=true seed=0,1,2 epochs=2 optimizer.reference_lr=0.1
  laptop: seed=0,1,2 epochs=2 schedule.milestones=[1] optimizer.reference_lr=1
paper: &lines
  - algorithm=hier_avg algorithm.K1=4 algorithm.K2=16 algorithm.S=1
  - algorithm=hier_avg algorithm.K1=16 algorithm.K2=16 algorithm.S=4
  - algorithm=hier_avg algorithm.K1=16 algorithm.K2=64 algorithm.S=32
  - algorithm=k_avg algorithm.period=16
  - algorithm=hier_avg algorithm.K1=1 algorithm.K2=1 algorithm.S=4
  - algorithm=allreduce
virtual: *lines
laptop:
  - algorithm=hier_avg algorithm.K1=2 algorithm.K2=8 algorithm.S=1
  - algorithm=hier_avg algorithm.K1=8 algorithm.K2=8 algorithm.S=2
  - algorithm=hier_avg algorithm.K1=8 algorithm.K2=32 algorithm.S=4
  - algorithm=k_avg algorithm.period=8
  - algorithm=hier_avg algorithm.K1=1 algorithm.K2=1 algorithm.S=2
  - algorithm=allreduce
