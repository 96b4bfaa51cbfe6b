"""The virtual cluster: all workers run in one process, on a simulated clock. Start reading in `simulator`."""
