"""This folder goes on the PYTHONPATH of the programs."""
