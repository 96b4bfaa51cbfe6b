"""Makes sure that an added machine computes what the first one does.

A plain loop cannot take an extra pass. So a check is a step in which the others repeat the first machine's samples, and
add zeros.
"""
