"""What `run-experiment` and `DistributedOptimizer` share. It needs torch, numpy, psutil, PyYAML and `algorithms`.

`member.py` is the `Worker` that methods see. `survival.py` alone decides whether a method can lose a worker, and
`choosing.py` has all rules by which a method is chosen.

Memory:

- A method says which vectors it gives up, and the worker decides what that saves (`memory.py`). The event engine makes
  new vectors instead, so the tests that compare the runtimes also check every overwrite.
- An outer step stays a formula. `worker.update` applies it to pieces that fit the cache, and brings offloaded pieces to
  the GPU. Working in pieces does not change the result.
- A GPU takes few large pieces, and a CPU many small ones. The messages are the same on both, so unequal machines can
  train together.
- A vector that shares its memory is not overwritten, so a loaded state needs no copy. Tensors from a mapped file are
  copied, because the next checkpoint may overwrite that file (`mapped_files.py`).
"""
