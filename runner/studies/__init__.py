"""The studies of papers: their runs, their differences from the paper, their tables and figures."""
