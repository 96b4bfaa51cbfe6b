"""The processes of a training: which of them form a worker, and how they keep in step."""
