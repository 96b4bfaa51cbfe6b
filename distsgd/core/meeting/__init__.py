"""The places where machines meet: a folder, a server at an address, or a bucket. Nothing here imports torch."""
