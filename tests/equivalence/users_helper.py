"""A helper file that a method of `users_python` imports only in its step."""

totals = {"sum": 0.0}
