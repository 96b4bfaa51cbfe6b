"""Averages gradients during the script's backward pass, in place of its DDP wrappers."""
