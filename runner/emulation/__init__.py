"""Emulates a small cluster on this machine: network namespaces on a switch, with rate-limited links."""
