title: Loss and accuracy against bytes sent and time
source: not in a paper
notes:
  - Each method uses its default settings and a learning rate tuned for each task (studies `tuning` and `finalists`).
    Here `k_avg` equals `local_sgd`, and `sync_sgd` equals `allreduce`. `two_then_one_peer_sgp` is left out, because it
    equals `sgp` with two peers for its first 30 epochs.
  - virtual: Time and bytes are modelled for a GPT with 30.8 million parameters and for ResNet-50. The models that are
      trained have 23,008 and 25,450 parameters.
target: {loss: 2.52, top1: 0.84}
table:
  rows: dataset,method
  columns: cluster.inter.bandwidth
  values: [bytes_to_target, time_to_target_s]
  sort: dataset,bytes_to_target
figures:
  - {x: bytes_sent, y: loss, by: [method], ends: true, where: [dataset=shakespeare, cluster.inter.bandwidth=1.25e+8]}
  - {x: time, y: loss, by: [method], ends: true, where: [dataset=shakespeare, cluster.inter.bandwidth=1.25e+9]}
  - {x: time, y: loss, by: [method], ends: true, where: [dataset=shakespeare, cluster.inter.bandwidth=1.25e+8]}
  - {x: time, y: loss, by: [method], ends: true, where: [dataset=shakespeare, cluster.inter.bandwidth=1.25e+7]}
  - {x: bytes_sent, y: top1, by: [method], ends: true, where: [dataset=fashion_mnist, cluster.inter.bandwidth=1.25e+8]}
  - {x: time, y: top1, by: [method], ends: true, where: [dataset=fashion_mnist, cluster.inter.bandwidth=1.25e+9]}
  - {x: time, y: top1, by: [method], ends: true, where: [dataset=fashion_mnist, cluster.inter.bandwidth=1.25e+8]}
  - {x: time, y: top1, by: [method], ends: true, where: [dataset=fashion_mnist, cluster.inter.bandwidth=1.25e+7]}
common:
  virtual: seed=0,1,2
virtual:
  - links: [cluster.inter.bandwidth=1.25e+8, cluster.inter.bandwidth=1.25e+7, cluster.inter.bandwidth=1.25e+9]
    tasks:
      - >-
        dataset=shakespeare dataset.length=64 dataset.test_samples=250 model=gpt model.layers=1 model.heads=2
        model.width=32 batch_size=8 cost=gpt_30m_l40s
      - dataset=fashion_mnist dataset.test_samples=2000 model=mlp model.hidden=[32] batch_size=32 cost=resnet50_v100
    methods:
      - algorithm=allreduce,easgd_sync,local_sgd,qsr,bmuf,slowmo,slowmo_sgp,slowmo_osgp,sparta,decoupled_momentum,sasgd
      - algorithm=sgp,osgp,dpsgd,adpsgd,gossip_pga,gradient_tracking,qg_dsgdm,gossip_pull,gossip_push,choco
      - algorithm=diloco,eager_diloco,streaming_diloco,muloco,noloco,async_local_sgd
      - algorithm=easgd,eamsgd,async_sgd,downpour
      - algorithm=hier_avg,hier_sasgd,lsgd,async_lsgd,grouping_sgd algorithm.S=2
      - algorithm=allreduce_then_sgp,allreduce_then_diloco,allreduce_then_noloco,post_local_sgd algorithm.after_steps=120
      - algorithm=allreduce compression=bfloat16
      - algorithm=allreduce compression=int8
      - algorithm=allreduce compression=int4
      - algorithm=allreduce compression=top_k
      - algorithm=allreduce compression=random_k
      - algorithm=allreduce compression=sign
      - algorithm=allreduce compression=power_sgd
      - algorithm=diloco,streaming_diloco compression=int4
