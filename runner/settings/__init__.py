"""A run's configuration: its types, its derived values and its identity. Nothing here imports torch."""
