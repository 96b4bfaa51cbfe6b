"""Turn an exception of a user's code into a refusal of one line."""

import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from distsgd.runner.errors import ConfigError, DistsgdError
from distsgd.runner.machine.shortage import lacks_memory


def one_line(error: Exception) -> str:
    """Describe an exception in one line, with its place in the user's code."""
    text = str(error).partition("\n")[0]
    if not isinstance(error, (RuntimeError, ValueError)):
        text = f"{type(error).__name__}: {text}"
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if "site-packages" not in frame.filename]
    own = [frame for frame in frames if not frame.filename.startswith(("<", *_NOT_OWN))]
    return f"{text}, in {own[-1].filename}:{own[-1].lineno}" if own else text


_NOT_OWN = tuple(f"{folder}/" for folder in (Path(__file__).parents[1], Path(traceback.__file__).parent))


@contextmanager
def refusing(key: str, value: object, problem: str, remedy: str = "") -> Iterator[None]:
    """Raise a `ConfigError` in place of any exception but distsgd's own, and a lack of memory."""
    try:
        yield
    except DistsgdError:
        raise
    except Exception as error:
        if lacks_memory(error):
            raise
        raise ConfigError(key, value, f"{problem} ({one_line(error)})", remedy) from error
