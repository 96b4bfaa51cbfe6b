"""The trainings and reports of benchmark_learning.py."""
