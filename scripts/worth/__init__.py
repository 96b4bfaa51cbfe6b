"""The study of what local steps on a split batch are worth."""
