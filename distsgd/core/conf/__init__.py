"""Reads the YAML files in conf/ without Hydra, builds what they name, and checks that the parts fit each other."""
