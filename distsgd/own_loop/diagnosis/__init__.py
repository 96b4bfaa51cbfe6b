"""Finds mistakes in a script, and tells its user."""
