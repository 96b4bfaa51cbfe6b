"""Byte streams between machines: addresses, TLS, and several connections as one. Nothing here imports torch."""
