"""The studies of papers: their runs, their differences from the paper, their tables and figures.

A study finds its runs by identity, or by settings if they come from another machine. On a cluster, a run belongs to the
studies whose lines it is closest to, and runs with the same changes form a setup (`setups.py`). That needs only
config.yaml, so nothing records which command has made a run.
"""
