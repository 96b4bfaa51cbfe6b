"""What `run-experiment` and `DistributedOptimizer` share. It needs only torch, numpy, psutil, PyYAML and `algorithms`."""
