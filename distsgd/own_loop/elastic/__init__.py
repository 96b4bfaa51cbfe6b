"""`DistributedOptimizer(elastic=True)`: workers that may fail and return. docs/own-loop.md is its manual."""
