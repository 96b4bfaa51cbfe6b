title: A convolutional network with BatchNorm on all of Fashion-MNIST, by number of nodes
source: Table 1, and Figure 1c of the workshop paper; claims sgp-accuracy and sgp-small
notes:
  - The design, the seeds and the tests were fixed before any of these runs, or those of sgp/trial_tuning.
  - The verdicts compare the final top-1 of allreduce and sgp, by Welch's 95 % interval. On 32 nodes, sgp may be 1.2
    points lower. On 4 and 8 nodes, the two may differ by two standard deviations of allreduce's runs. Every run counts,
    even one that fails to learn. The smaller model of sgp/accuracy is shown beside them, and does not count.
  - As in the paper, all methods use the learning rate of AllReduce. They also share one schedule, although the paper
    had another for SGP and D-PSGD on 32 nodes.
  - D-PSGD takes its step before it averages, as in SGP's released code. No claim names it, so it has half the seeds.
  - On 8 nodes, the interval of the difference excludes 0, although it is within the limit.
  - The epochs and seeds are what 45 minutes of one core allow, with the tuning.
table: {by: [method, nodes], values: [top1]}
figures:
  - {x: nodes, y: top1, by: [method], published: sgp}
of: trial_{scale}
virtual:
  - methods:
      - algorithm=allreduce,sgp seed=range(20,36)
      - algorithm=dpsgd algorithm.order=adapt_then_combine seed=range(20,28)
    sizes: ["nodes=4,8,16,32"]
