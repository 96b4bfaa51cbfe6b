"""Read the byte tokens of a text dataset."""

from distsgd.runner.data.text import END


def decode(tokens):
    """Undo `encode`."""
    return [text.decode("utf-8", "surrogatepass") for text in tokens.tobytes().split(bytes([END]))[:-1]]
