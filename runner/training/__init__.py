"""What the processes of a run do: train or simulate, evaluate, save checkpoints and record results.

- A simulated epoch is evaluated when the last living worker finishes it, on each worker's parameters from its own end
  of that epoch. If workers share a pool of mini-batches, all are evaluated once an epoch's worth has been taken.
- In a run that needs all workers, each process writes its part of a checkpoint, which counts once `complete.json`
  exists. Equal tensors are written once. In a run that survives failures, one worker's state stands for all.
- After a signal, synchronous methods stop at the largest step that any process has reached. Asynchronous ones pause
  until every message has been answered.
- A checkpoint by time changes no bit of a synchronous run (`by_time.py`).
- The last evaluation hands its weights to `saving.py`, so the file has the summary's score. A failed save does not fail
  the run.
"""
