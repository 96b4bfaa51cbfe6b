"""Runs k copies of one model at once, each with its own parameters. `model.stacked_model` builds them.

A model is stacked by recording one forward pass. It gets a loop instead if a function is unknown, or if a test in
float64 disagrees with autograd.
"""
