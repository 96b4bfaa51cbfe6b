"""What `run-experiment` and `DistributedOptimizer` share. It needs only torch, numpy, PyYAML and `algorithms`."""
