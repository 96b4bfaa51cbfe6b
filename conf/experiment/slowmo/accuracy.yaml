title: Accuracy with and without SlowMo
source: table of training loss and validation accuracy on CIFAR-10 and ImageNet (from the paper's text)
notes:
  - The slow momentum of 0.7, the slow learning rate of 1 and SGP's period of 48 steps are unverified. Local SGD's
    period of 12 steps is from the paper.
  - The loss is the mean model's test loss. The paper reports the training loss, so the two cannot be compared.
  - On ImageNet, a worker of local SGD is a node whose GPUs average their gradients, as in SGP. This is unverified.
  - The paper's third task, translation with a Transformer, is not reproduced.
table: {by: [method], values: [loss_mean_model, top1, training_time_s]}
figures:
  - {}
common:
  virtual: problem.batched=true seed=0,1,2 evaluation.own=end
paper:
  - algorithm=allreduce,sgp,osgp,slowmo,slowmo_sgp,slowmo_osgp seed=0,1,2,3,4
  - algorithm=local_sgd algorithm.period=12 seed=0,1,2,3,4
  - >-
    algorithm=allreduce,sgp,osgp,slowmo_sgp,slowmo_osgp dataset=imagenet model=resnet50 gpus_per_node=8 batch_size=32
    epochs=90 schedule.milestones=[30,60,80] seed=0
  - >-
    algorithm=slowmo algorithm.worker=node dataset=imagenet model=resnet50 gpus_per_node=8 batch_size=32
    epochs=90 schedule.milestones=[30,60,80] seed=0
  - >-
    algorithm=local_sgd algorithm.period=12 algorithm.worker=node dataset=imagenet model=resnet50 gpus_per_node=8 batch_size=32
    epochs=90 schedule.milestones=[30,60,80] seed=0
virtual:
  - algorithm=allreduce,sgp,osgp,slowmo,slowmo_sgp,slowmo_osgp
  - algorithm=local_sgd algorithm.period=12
laptop:
  - algorithm=allreduce,sgp,slowmo,slowmo_sgp seed=0,1,2 evaluation.every=4
  - algorithm=local_sgd algorithm.period=12 seed=0,1,2 evaluation.every=4
