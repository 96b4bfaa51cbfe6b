"""The subcommands of `experiments`."""
