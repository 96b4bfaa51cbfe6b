"""A split batch: every machine runs all steps of the script, and computes only its quota of their samples."""
