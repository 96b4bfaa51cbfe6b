"""Times whole jobs under `distsgd start`, with evaluations and checkpoints, beside their scripts alone."""
