# Learning rates, by scale and method. Written by scripts/choose_rates.py; do not edit.
key: optimizer.lr
virtual:
  algorithm=adpsgd dataset=fashion_mnist: 0.03
  algorithm=adpsgd dataset=shakespeare: 0.005
  algorithm=allreduce dataset=fashion_mnist: 0.1
  algorithm=allreduce dataset=fashion_mnist compression=bfloat16: 0.1
  algorithm=allreduce dataset=fashion_mnist compression=int4: 0.1
  algorithm=allreduce dataset=fashion_mnist compression=int8: 0.1
  algorithm=allreduce dataset=fashion_mnist compression=power_sgd: 0.1
  algorithm=allreduce dataset=fashion_mnist compression=random_k: 0.003
  algorithm=allreduce dataset=fashion_mnist compression=sign: 0.03
  algorithm=allreduce dataset=fashion_mnist compression=top_k: 0.03
  algorithm=allreduce dataset=shakespeare: 0.0125
  algorithm=allreduce dataset=shakespeare compression=bfloat16: 0.0125
  algorithm=allreduce dataset=shakespeare compression=int4: 0.03
  algorithm=allreduce dataset=shakespeare compression=int8: 0.03
  algorithm=allreduce dataset=shakespeare compression=power_sgd: 0.0125
  algorithm=allreduce dataset=shakespeare compression=random_k: 0.005
  algorithm=allreduce dataset=shakespeare compression=sign: 0.002
  algorithm=allreduce dataset=shakespeare compression=top_k: 0.005
  algorithm=allreduce_then_diloco dataset=fashion_mnist: 0.002
  algorithm=allreduce_then_diloco dataset=shakespeare: 0.005
  algorithm=allreduce_then_noloco dataset=fashion_mnist: 0.0125
  algorithm=allreduce_then_noloco dataset=shakespeare: 0.005
  algorithm=allreduce_then_sgp dataset=fashion_mnist: 0.1
  algorithm=allreduce_then_sgp dataset=shakespeare: 0.005
  algorithm=async_local_sgd dataset=fashion_mnist: 0.0125
  algorithm=async_local_sgd dataset=shakespeare: 0.0125
  algorithm=async_lsgd dataset=fashion_mnist: 0.03
  algorithm=async_lsgd dataset=shakespeare: 0.005
  algorithm=async_sgd dataset=fashion_mnist: 0.01
  algorithm=async_sgd dataset=shakespeare: 0.0125
  algorithm=bmuf dataset=fashion_mnist: 0.03
  algorithm=bmuf dataset=shakespeare: 0.0008
  algorithm=choco dataset=fashion_mnist: 0.03
  algorithm=choco dataset=shakespeare: 0.08
  algorithm=decoupled_momentum dataset=fashion_mnist: 0.015
  algorithm=decoupled_momentum dataset=shakespeare: 0.006
  algorithm=diloco dataset=fashion_mnist: 0.002
  algorithm=diloco dataset=fashion_mnist compression=int4: 0.002
  algorithm=diloco dataset=shakespeare: 0.03
  algorithm=diloco dataset=shakespeare compression=int4: 0.005
  algorithm=downpour dataset=fashion_mnist: 0.03
  algorithm=downpour dataset=shakespeare: 0.002
  algorithm=dpsgd dataset=fashion_mnist: 0.03
  algorithm=dpsgd dataset=shakespeare: 0.03
  algorithm=eager_diloco dataset=fashion_mnist: 0.0125
  algorithm=eager_diloco dataset=shakespeare: 0.08
  algorithm=eamsgd dataset=fashion_mnist: 0.1
  algorithm=eamsgd dataset=shakespeare: 0.2
  algorithm=easgd dataset=fashion_mnist: 0.1
  algorithm=easgd dataset=shakespeare: 0.03
  algorithm=easgd_sync dataset=fashion_mnist: 0.1
  algorithm=easgd_sync dataset=shakespeare: 0.005
  algorithm=gossip_pga dataset=fashion_mnist: 0.1
  algorithm=gossip_pga dataset=shakespeare: 0.03
  algorithm=gossip_pull dataset=fashion_mnist: 0.1
  algorithm=gossip_pull dataset=shakespeare: 0.03
  algorithm=gossip_push dataset=fashion_mnist: 0.1
  algorithm=gossip_push dataset=shakespeare: 0.0125
  algorithm=gradient_tracking dataset=fashion_mnist: 0.03
  algorithm=gradient_tracking dataset=shakespeare: 0.005
  algorithm=grouping_sgd dataset=fashion_mnist: 0.03
  algorithm=grouping_sgd dataset=shakespeare: 0.002
  algorithm=hier_avg dataset=fashion_mnist: 0.03
  algorithm=hier_avg dataset=shakespeare: 0.03
  algorithm=hier_sasgd dataset=fashion_mnist: 0.3
  algorithm=hier_sasgd dataset=shakespeare: 0.3
  algorithm=local_sgd dataset=fashion_mnist: 0.1
  algorithm=local_sgd dataset=shakespeare: 0.0125
  algorithm=lsgd dataset=fashion_mnist: 0.03
  algorithm=lsgd dataset=shakespeare: 0.005
  algorithm=muloco dataset=fashion_mnist: 0.005
  algorithm=muloco dataset=shakespeare: 0.03
  algorithm=noloco dataset=fashion_mnist: 0.0125
  algorithm=noloco dataset=shakespeare: 0.03
  algorithm=osgp dataset=fashion_mnist: 0.1
  algorithm=osgp dataset=shakespeare: 0.03
  algorithm=post_local_sgd dataset=fashion_mnist: 0.03
  algorithm=post_local_sgd dataset=shakespeare: 0.005
  algorithm=qg_dsgdm dataset=fashion_mnist: 0.1
  algorithm=qg_dsgdm dataset=shakespeare: 0.6
  algorithm=qsr dataset=fashion_mnist: 0.03
  algorithm=qsr dataset=shakespeare: 0.03
  algorithm=sasgd dataset=fashion_mnist: 0.3
  algorithm=sasgd dataset=shakespeare: 1.0
  algorithm=sgp dataset=fashion_mnist: 0.03
  algorithm=sgp dataset=shakespeare: 0.08
  algorithm=slowmo dataset=fashion_mnist: 0.03
  algorithm=slowmo dataset=shakespeare: 0.0125
  algorithm=slowmo_osgp dataset=fashion_mnist: 0.03
  algorithm=slowmo_osgp dataset=shakespeare: 0.002
  algorithm=slowmo_sgp dataset=fashion_mnist: 0.1
  algorithm=slowmo_sgp dataset=shakespeare: 0.002
  algorithm=sparta dataset=fashion_mnist: 0.1
  algorithm=sparta dataset=shakespeare: 0.005
  algorithm=streaming_diloco dataset=fashion_mnist: 0.03
  algorithm=streaming_diloco dataset=fashion_mnist compression=int4: 0.005
  algorithm=streaming_diloco dataset=shakespeare: 0.0125
  algorithm=streaming_diloco dataset=shakespeare compression=int4: 0.03
