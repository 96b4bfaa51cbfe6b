"""The machine as a process sees it: cores, memory, clocks, locks and signals."""
