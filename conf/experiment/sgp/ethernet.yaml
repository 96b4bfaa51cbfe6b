title: Time per iteration on slow links, measured with real processes
source: claims sgp-speed, sgp-scaling and sgp-latency; we chose the links, sizes and slow node
notes:
  - Messages are one twentieth of ResNet-50's, and links one twentieth of 10, 4 and 2 Gbit/s. A gradient takes 271 ms,
    so computation and communication have the paper's ratio. Each node is one worker, and the slow one takes twice as
    long per gradient.
  - Communication does not overlap with the backward pass, as in the authors' code. D-PSGD takes its step
    before it averages.
  - laptop: The hosts are emulated on this machine.
    virtual: The simulator predicts the emulated runs. TCP leaves 0.956 of the bandwidth for messages, and a message is
      sent when its receiver asks for it.
table: {by: [method, nodes, cluster.inter.bandwidth, cluster.compute.slow], values: [iteration_time_s, wait_share]}
figures:
  - {x: nodes, y: time_per_iteration, where: [cluster.inter.bandwidth=62500000.0, cluster.compute.slow=null]}
common:
  virtual: >-
    problem=none gpus_per_node=1 batch_size=1 epochs=1 problem.train_samples=1600 cluster.inter.efficiency=0.956
    cluster.protocol=rendezvous cost.message_bytes=5111406 'cost.of=a twentieth of ResNet-50 on V100' seed=0,1,2
  laptop: >-
    launcher=emulated steps=15 warmup_iterations=5 batch_size=4
    cost.message_bytes=5111406 cost.seconds_per_gradient=0.271 cost.overlap_backward=false
    'cost.of=a twentieth of ResNet-50 on V100' seed=0,1,2
virtual: &lines
  - methods: &methods
      - algorithm=allreduce,sgp
      - algorithm=dpsgd algorithm.order=adapt_then_combine
      - algorithm=sgp algorithm.overlap=1
    hosts:
      - nodes=4,8,16 cluster.inter.bandwidth=6.25e7
      - nodes=8 cluster.inter.bandwidth=2.5e7,1.25e7
      - >-
        nodes=8 cluster.inter.bandwidth=6.25e7 'cluster.compute.slow={3: 2.0}'
laptop: *lines
