title: A convolutional network with BatchNorm on all of Fashion-MNIST, on 32 learners
source: claims hier-k2, hier-k1-s and hier-kavg from the abstract
notes:
  - The design, the seeds and the tests were fixed before any of these runs, or those of hier_avg/trial_tuning.
  - The verdicts compare two settings seed by seed, by the 95 % interval of the gain. K2, K1 and S are judged by the
    top-1 averaged over the same epochs, and over the same time. Hier-AVG and K-AVG are judged by the final top-1. Every
    run counts, even one that fails to learn. The smaller model of hier_avg/confirmation is shown beside them, and does
    not count.
  - As in the paper (from memory), all settings use one learning rate. Tuning gave the highest rate of the grid, so a
    higher one may be better.
  - The epochs and seeds are what 45 minutes of one core allow, with the tuning.
table: {by: [method], values: [top1, time_to_target_s, training_time_s]}
target: 0.85
figures:
  - {}
of: trial_{scale}
common:
  virtual: seed=range(20,40)
virtual:
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=32
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=8
  - algorithm=hier_avg algorithm.K1=8 algorithm.S=4 algorithm.K2=32
  - algorithm=hier_avg algorithm.K1=4 algorithm.S=2 algorithm.K2=32
  - algorithm=k_avg algorithm.period=16
