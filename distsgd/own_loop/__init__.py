"""Runs any method inside a user's own training loop. Start reading at `stepper.py`."""
