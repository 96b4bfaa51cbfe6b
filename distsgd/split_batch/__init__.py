"""Divides the samples of each step among machines, as `distsgd start` does. Start reading at `split.py`."""
