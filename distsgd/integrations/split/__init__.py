"""What the adapters share for a split batch: the script's order of the data, and the passes of a step."""
