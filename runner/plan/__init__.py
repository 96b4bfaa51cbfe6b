"""From a request to the checked runs that it stands for."""
