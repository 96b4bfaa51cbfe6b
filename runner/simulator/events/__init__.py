"""The event engine: each worker is a coroutine on a queue of events. Start reading in `worker`.

- Only `await` takes time. Simultaneous events run in the order they were posted, so the configuration determines a run.
- Messages are simulated, and collectives are computed from a formula. `cost` changes times and bytes, never numbers.
- Vectors are copy-on-write on CPUs. That is not thread-safe, so other threads get plain copies or use `keep_shared`.
- `exchange` omits lost messages, and those of a neighbour that has been dead for `detection_s`. The method decides what
  to do.
- Compression keeps a worker busy (`codec_clock.py`): its next message and gradient wait for it.
- A checkpoint pauses nobody (`resuming.py`). Resuming replays the events until then without gradients.
"""
