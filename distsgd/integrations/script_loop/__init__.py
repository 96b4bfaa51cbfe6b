"""Trains a script that owns its loop, through its training loader. An adapter only has to find the script's objects."""
