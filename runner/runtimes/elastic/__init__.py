"""The worker on real processes that may fail and return. DESIGN.md explains the protocol."""
