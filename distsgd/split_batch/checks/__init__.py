"""Makes sure that an added machine computes what the first one does."""
