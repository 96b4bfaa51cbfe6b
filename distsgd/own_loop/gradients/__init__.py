"""Averages gradients during the script's backward pass, in place of its DDP wrappers.

A hidden DDP does the averaging (`reducers.py`), because only the same buckets give the same bits. The script's own
wrapper is switched off, unless it spans exactly one worker. Its buckets have no memory until they are used, and writing
to them would crash the process. So every call of its reducer passes a guard (`guarded_reducer.py`).
"""
