title: A convolutional network, trained for 1,600 steps on each of 16 learners
source: claim sasgd-better from the abstract
notes:
  - The design, the seeds and the test were fixed before any of these runs, or those of sasgd/trial_tuning.
  - Downpour and EAMSGD are trained at both ends of the paper's range of systems, as in sasgd/system_speedup, and on
    today's system. SASGD learns the same on any system, so it is trained once.
  - The verdict compares the top-1, averaged over the same epochs. Every run counts, even one that fails to learn. The
    last quarter of the epochs, the plateau, is shown beside it.
  - A method has reached its plateau if the last quarter of its run is less than 0.5 points above the third quarter.
  - Five seeds are what two hours of one core allow.
  - Tuning gave EAMSGD with tau=1 the highest rate of the grid, and Downpour with n_push=50 the lowest.
  - With tau=50 and shards, the first evaluation comes just before EAMSGD's first exchange, and sees an untrained centre.
    That makes up nearly all of SASGD's gain there. With T=50, no method has quite reached its plateau.
table: {by: [method, cluster], values: [top1, time_to_target_s, training_time_s, staleness_mean]}
target: 0.84
figures:
  - {x: epoch, by: [method], where: [cluster=10gbe]}
of: trial_{scale}
common:
  virtual: optimizer=plain_sgd seed=range(20,25)
virtual:
  - algorithm=sasgd algorithm.T=1
  - algorithm=sasgd algorithm.T=50
  - methods:
      - algorithm=downpour algorithm.n_push=1 algorithm.n_fetch=1
      - algorithm=downpour algorithm.n_push=50 algorithm.n_fetch=50
      - algorithm=eamsgd algorithm.tau=1
      - algorithm=eamsgd algorithm.tau=50
    systems:
      - ""
      - cluster=infiniband_100g cost.seconds_per_gradient=0.0216 server.placement=own server.shards=16
      - cluster=cloud_100g cost.seconds_per_gradient=0.001 server.placement=own server.shards=16
