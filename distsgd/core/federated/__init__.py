"""Carries out the rounds of a `Federated` method.

`federation` has a round's numbers, and knows no workers. `members` adds the messages between real or virtual workers.
A round is one update of the run, so no evaluation or checkpoint falls inside it. It counts as `period` steps.
"""
