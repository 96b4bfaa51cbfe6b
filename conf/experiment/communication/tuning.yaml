title: Learning rates by method and task
source: not in a paper
notes:
  - Each method, compression and task gets six learning rates, a factor of 2.5 or 3 apart, around a rate known to work.
    The runs use 1 Gbit/s links and a seed reserved for tuning. On text, losses differ by 0.1 or more between seeds, so
    a second seed picks among the three best rates (`finalists`).
table: {by: [dataset, method, lr], values: [loss, top1]}
by: [algorithm, compression, dataset]
of: tuning_{scale}
common:
  virtual: seed=100 cluster.inter.bandwidth=1.25e+8 evaluation.every_steps=480
virtual:
  - task:
      - &text >-
        dataset=shakespeare dataset.length=64 dataset.test_samples=250 model=gpt model.layers=1 model.heads=2
        model.width=32 batch_size=8 cost=gpt_30m_l40s
    rates: &adamw ["optimizer.lr=0.0008,0.002,0.005,0.0125,0.03,0.08"]
    methods:
      - algorithm=allreduce,easgd_sync,local_sgd,qsr,bmuf,slowmo,slowmo_sgp,slowmo_osgp,sparta
      - algorithm=sgp,osgp,dpsgd,adpsgd,gossip_pga,gradient_tracking,gossip_pull,gossip_push,choco
      - algorithm=easgd,async_sgd,downpour
      - &groups algorithm=hier_avg,lsgd,async_lsgd algorithm.S=2
      - &server_groups algorithm=grouping_sgd algorithm.S=2
      - &begun algorithm=allreduce_then_sgp,post_local_sgd algorithm.after_steps=120
  - task:
      - &images dataset=fashion_mnist dataset.test_samples=2000 model=mlp model.hidden=[32] batch_size=32 cost=resnet50_v100
    rates: ["optimizer.lr=0.003,0.01,0.03,0.1,0.3,1"]
    methods:
      - algorithm=allreduce,easgd_sync,local_sgd,qsr,bmuf,slowmo,slowmo_sgp,slowmo_osgp,sparta
      - algorithm=sgp,osgp,dpsgd,adpsgd,gossip_pga,gradient_tracking,gossip_pull,gossip_push,choco
      - algorithm=easgd,eamsgd,qg_dsgdm
      - *groups
      - *begun
  - task: [*images]
    rates: ["optimizer.lr=0.001,0.003,0.01,0.03,0.1,0.3"]
    methods: [algorithm=async_sgd, algorithm=downpour, *server_groups]
  - task: [*text]
    rates: ["optimizer.lr=0.006,0.02,0.06,0.2,0.6,2"]
    methods: ["algorithm=eamsgd,qg_dsgdm"]
  - task: [*text]
    rates: *adamw
    methods: [algorithm=allreduce]
    compressions: &compressions
      - compression=bfloat16
      - compression=int8
      - compression=int4
      - compression=top_k
      - compression=random_k
      - compression=sign
      - compression=power_sgd
  - task: [*images]
    rates: ["optimizer.lr=0.003,0.01,0.03,0.1,0.3,1"]
    methods: [algorithm=allreduce]
    compressions: *compressions
  - tasks: [*text, *images]
    rates: *adamw
    methods:
      - algorithm=diloco,eager_diloco,streaming_diloco,noloco,async_local_sgd,muloco
      - algorithm=allreduce_then_diloco,allreduce_then_noloco algorithm.after_steps=120
      - algorithm=diloco,streaming_diloco compression=int4
  - tasks: [*text, *images]
    rates: ["optimizer.lr=0.03,0.1,0.3,1,3,10"]
    methods:
      - algorithm=sasgd
      - algorithm=hier_sasgd algorithm.S=2
  - tasks: [*text, *images]
    rates: ["optimizer.lr=0.0004,0.001,0.0025,0.006,0.015,0.04"]
    methods: [algorithm=decoupled_momentum]
