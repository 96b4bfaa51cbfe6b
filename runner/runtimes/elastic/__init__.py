"""What `run-experiment` adds to `distsgd.core.elastic`."""
