title: Four machines against one, on the README's language-model example
source: not in a paper
notes:
  - Methods that are the same as another one in this example are left out.
of: example_{scale}
table: {by: [method, workers], values: [loss, speedup_over_one, bytes_sent], sort: loss}
virtual:
  - seeds: ["seed=0,1,2"]
    methods:
      - algorithm=allreduce nodes=1
      - algorithm=allreduce compression=none,int8,power_sgd
      - algorithm=error_reset,sparta,sgp,dpsgd,choco,gradient_tracking,adpsgd,async_local_sgd,easgd
      - algorithm=local_sgd,qsr,diloco,muloco,streaming_diloco,eager_diloco,noloco
      - algorithm=diloco algorithm.outer_momentum=0.5
  - seeds: [seed=0]
    methods:
      - algorithm=allreduce compression=sign
      - algorithm=osgp,two_then_one_peer_sgp,gossip_pga,gossip_pull,gossip_push,qg_dsgdm,decoupled_momentum,d2,relaysgd
      - algorithm=slowmo,slowmo_sgp,slowmo_osgp,bmuf,sasgd,sparseloco,split_local_sgd,step_ahead
      - algorithm=fedprox algorithm._target_=distsgd.algorithms.federated.FedProx algorithm.momentum=keep
      - algorithm=scaffold algorithm._target_=distsgd.algorithms.federated.Scaffold algorithm.momentum=keep
      - algorithm=easgd_sync,eamsgd,lsgd,async_lsgd,async_sgd,downpour
      - algorithm=slowmo algorithm.slow_momentum=0.3 algorithm.momentum=keep
      - algorithm=bmuf algorithm.block_momentum=0.3 algorithm.momentum=keep
      - algorithm=streaming_diloco algorithm.outer_momentum=0.5
