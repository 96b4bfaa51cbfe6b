"""Starts the processes of a run: on this machine, as a simulation, or as a SLURM job.

- A SLURM launcher holds the run's lock from writing `queued` until `job.json` exists, so it never overwrites a rank's
  `running`.
- A run's own records outrank SLURM's. SLURM is asked only for what a killed process could not write (`jobs.py`).
- A killed job is requeued only if it has saved since its start (`after_kill.py`), so no failure repeats for ever.
- A process records whether its method or its surroundings raised an error. Only the first is the outcome of a tuned
  value.
"""
