"""Workers that may fail and return: how they find each other, who takes part, and their messages."""
