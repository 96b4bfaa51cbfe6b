"""A worker on real processes, and its messages over torch's process groups."""
