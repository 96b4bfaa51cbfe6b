"""The seeds of named random streams."""

import hashlib
import json


def stream_seed(seed: int, purpose: str, *keys: int) -> int:
    """Return the 63-bit seed of a stream. It is the same on every machine and in every version."""
    name = json.dumps([seed, purpose, *keys]).encode()
    return int.from_bytes(hashlib.blake2b(name, digest_size=8).digest(), "little") >> 1
