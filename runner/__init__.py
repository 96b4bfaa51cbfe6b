"""Runs algorithms on real or simulated clusters, and records and reports the results."""
