"""Runs k copies of one model at once, each with its own parameters. `model.stacked_model` builds them."""
