"""Adds a method to a script that uses Trainer, Accelerate or Lightning. docs/own-loop.md is the manual.

Each framework has its own package, and only that package imports it. All drive a `Participant`.
"""
