"""Computes the gradients of many workers."""
