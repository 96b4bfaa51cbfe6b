"""Runs a synchronous method once for all workers: each of its vectors is a matrix with a row for each worker."""
