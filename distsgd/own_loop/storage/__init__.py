"""Saves and loads a training: one process's state, and checkpoints in folders and buckets."""
