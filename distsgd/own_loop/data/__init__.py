"""Shares out the batches among the workers."""
