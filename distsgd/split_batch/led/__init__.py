"""Steps that the first machine leads: it assigns each one, and closes it without waiting long for anybody.

That needs the same gradient on all machines. With any other method, they stay in lockstep. DESIGN.md follows a step.
"""
