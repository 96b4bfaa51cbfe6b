"""The stacked engine runs a synchronous method once for all workers: each vector is a matrix with a row for each.

`training` gives the numbers of a stack of runs, `clock` their times, and `records` joins both.
"""
