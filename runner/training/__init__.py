"""What the processes of a run do: train or simulate, evaluate, save checkpoints and record results."""
