"""The files of runs: writing them, finding them and reading them back."""
