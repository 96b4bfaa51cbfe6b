"""Models and training loops that the scripts run."""
