"""Starts the processes of a run: on this machine, as a simulation, or as a SLURM job."""
