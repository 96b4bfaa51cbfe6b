"""The runtimes run an algorithm, either on real processes or on a virtual cluster."""
