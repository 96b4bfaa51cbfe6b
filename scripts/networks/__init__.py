"""Networks and servers on this machine, for scripts and tests."""
