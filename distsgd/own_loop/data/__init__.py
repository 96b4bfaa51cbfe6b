"""Shares out the batches among the workers.

Heartbeats say how far each worker has come. When the members change, all continue from the position of the one that is
furthest behind. A collective could hang there, because workers learn of a change at different steps.
"""
