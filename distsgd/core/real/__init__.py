"""A worker on real processes, and its messages over torch's process groups.

- A piece of a mean takes values from every chunk of gloo's ring, which keeps the order of adding (`means.py`). NCCL's
  order is not known, so it gets the whole vector.
- Only regular groups of workers get a process group (`Mesh.keeps`). The others add up directly (`direct_sum.py`).
- A mean over gloo that fails leaves valid weights, which a script can still save.
- Exchanges over gloo run concurrently. Taking turns would be 20 % faster on one shared link, but 60 % slower where each
  connection is the limit.
- Asynchronous vectors from other hosts are downloaded one at a time. Local and small messages pass them, but each
  sender's order is kept.
"""
