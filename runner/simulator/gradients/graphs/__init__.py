"""The backend for GPUs. Each process's ordinary forward and backward pass is one CUDA graph. Start in `backend`.

A small network's kernels are short, and each fills only a part of a GPU. Replaying them needs no Python, and graphs on
different streams fill the rest. A graph for each process, and not one for all, lets any subset of the workers compute,
and lets each draw the masks of a real process.
"""
