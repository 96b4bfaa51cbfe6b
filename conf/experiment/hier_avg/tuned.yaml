# Learning rates per 256 images, by scale and method. Written by scripts/choose_rates.py; do not edit.
laptop:
  algorithm=hier_avg algorithm.K1=1 algorithm.S=2 algorithm.K2=8: 4.0
  algorithm=hier_avg algorithm.K1=2 algorithm.S=1 algorithm.K2=8: 4.0
  algorithm=hier_avg algorithm.K1=2 algorithm.S=2 algorithm.K2=16: 4.0
  algorithm=hier_avg algorithm.K1=2 algorithm.S=2 algorithm.K2=4: 4.0
  algorithm=hier_avg algorithm.K1=2 algorithm.S=2 algorithm.K2=8: 4.0
  algorithm=hier_avg algorithm.K1=2 algorithm.S=4 algorithm.K2=8: 4.0
  algorithm=hier_avg algorithm.K1=4 algorithm.S=2 algorithm.K2=8: 4.0
  algorithm=k_avg: 4.0
trial_virtual:
  ? ''
  : 0.1
virtual:
  algorithm=hier_avg algorithm.K1=16 algorithm.S=4 algorithm.K2=32: 0.1
  algorithm=hier_avg algorithm.K1=4 algorithm.S=2 algorithm.K2=32: 0.1
  algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=16: 0.1
  algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=32: 0.1
  algorithm=hier_avg algorithm.K1=4 algorithm.S=4 algorithm.K2=8: 0.1
  algorithm=hier_avg algorithm.K1=4 algorithm.S=8 algorithm.K2=32: 0.1
  algorithm=hier_avg algorithm.K1=8 algorithm.S=4 algorithm.K2=32: 0.1
  algorithm=k_avg: 0.1
