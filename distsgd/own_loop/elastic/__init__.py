"""`DistributedOptimizer(elastic=True)`: workers that may fail and return. docs/elastic-loop.md is its manual."""
