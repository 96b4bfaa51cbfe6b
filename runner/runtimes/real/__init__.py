"""Workers as real processes that communicate through torch.distributed. Start reading in `processes`.

The host runs ahead of the GPU: waits are timed with CUDA events, and only a record makes the host wait. If a method
declares `steps_in_place`, the optimizer reads the gradient from DDP's buckets (`in_place.py`).
"""
