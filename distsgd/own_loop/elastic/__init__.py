"""`DistributedOptimizer(elastic=True)`: workers that may fail and return. docs/failures.md is its manual."""
