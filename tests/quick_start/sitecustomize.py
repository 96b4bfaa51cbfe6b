"""Python runs this at its start if this folder is on PYTHONPATH. With fewer collections, torch imports 15 % faster."""

import gc

import stack_dumps

gc.set_threshold(100_000)
stack_dumps.listen()
