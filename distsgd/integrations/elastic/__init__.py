"""Lets Trainer, Accelerate and Lightning survive failures. For the framework, each machine is a world of its own."""
