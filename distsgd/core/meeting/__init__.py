"""The places where machines meet: a folder, a server at an address, or a bucket. Nothing here imports torch.

All three are a `Store`. We have our own server because torch's `TCPStore` has no authentication, and no key-value store
also relays on the same port.
"""
