"""Steps for which the machines all need each other, as with local steps or compression.

All machines poll the same reports, and compute the same deal. Deals are due by the step's number alone, because any
other rule could make one machine poll while another does not. Under `step_ahead`, a poll would wait behind the gradient
that is under way, so speeds travel in that gradient's header (`notes.py`).
"""
