"""A helper file that a method of `keeping` imports only while it runs."""

total = 0.0
