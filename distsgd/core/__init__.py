"""What `run-experiment` and `DistributedOptimizer` share. It needs torch, numpy, psutil, PyYAML and `algorithms`."""
