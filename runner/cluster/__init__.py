"""The arithmetic of the virtual cluster: links, compute times, failures and the cost of the modelled workload.

Times are in seconds, sizes in bytes, and bandwidths in bytes per second in each direction.
"""
