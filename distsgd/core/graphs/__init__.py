"""Graphs as people have them: matrices, NetworkX graphs and files. All become `Links`, and then a `Topology`."""
