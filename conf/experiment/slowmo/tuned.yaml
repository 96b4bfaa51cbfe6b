# Learning rates per 256 images, by scale and method. Written by scripts/choose_rates.py; do not edit.
laptop:
  algorithm=allreduce: 0.8
  algorithm=local_sgd: 0.8
  algorithm=sgp: 0.8
  algorithm=slowmo: 0.4
  algorithm=slowmo_sgp: 0.1
virtual:
  algorithm=allreduce: 0.1
  algorithm=local_sgd: 0.0125
  algorithm=osgp: 0.05
  algorithm=sgp: 0.025
  algorithm=slowmo: 0.025
  algorithm=slowmo_osgp: 0.025
  algorithm=slowmo_sgp: 0.05
