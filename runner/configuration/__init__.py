"""Turn a command line into checked configurations."""
