"""A machine's folder for one run, such as .distsgd/run-1/0. `core/joined.py` lists the files of its command.

lock          held by the launcher
seat.json     its rank
run.json      the number of machines with which the run has begun, and whether its batch is split or grows
record.json   the launcher's last record, with those of the other machines at its end
success.json  the record of the last start that has succeeded, until another start writes results
results/      copies of the script's results, if it has run again after a training
results.json  for each copy: its training, its step, whether its start had trained, and its size
place/        the values of the server, if this machine runs it
"""

import contextlib
import fcntl
import itertools
import re
from pathlib import Path

from distsgd.core.files import Row, read_json, write_json
from distsgd.core.meeting.store import Store
from distsgd.errors import ConfigError

RECORD = "record.json"
SUCCESS = "success.json"


def folders_of(root: Path, store: Store | str) -> list[Path]:
    """Return the run's folders on this disk, first those that were last used with exactly this address."""
    found = [each for each in _parent(root, store).glob("*") if each.name.isdigit()]
    return sorted(found, key=lambda each: (record_in(each).get("place") != str(store), int(each.name)))


def record_in(folder: Path) -> Row:
    return read_json(folder / RECORD) or {}


def keep_success(folder: Path) -> Row:
    """Return the record of the start whose results are here, or {}. A copy outlives the starts that are refused."""
    last = record_in(folder)
    if last.get("code") != 0:
        return read_json(folder / SUCCESS) or {}
    with contextlib.suppress(OSError):
        write_json(folder / SUCCESS, last)
    return last


def forget_success(folder: Path) -> None:
    with contextlib.suppress(OSError):
        (folder / SUCCESS).unlink()


def lock_folder(root: Path, store: Store, stack: contextlib.ExitStack) -> Path:
    """Lock a folder that no other launcher uses. Several may share a disk."""
    numbered = (_parent(root, store) / str(number) for number in itertools.count())
    for folder in itertools.chain(folders_of(root, store), numbered):
        if try_lock(root, folder / "lock", stack):
            return folder
    raise AssertionError


def try_lock(root: Path, file: Path, stack: contextlib.ExitStack) -> bool:
    """Hold a file in --folder until the stack closes. Return False if another process has it."""
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        fcntl.flock(stack.enter_context(file.open("w")), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError as error:
        raise unusable(root, error) from None
    return True


def unusable(root: Path, error: OSError) -> ConfigError:
    return ConfigError(
        "--folder", root, f"cannot be used ({error.strerror})", "name a folder on a local disk with room"
    )


def name_of(store: Store | str) -> str:
    """Return the name of a run's folder. It leaves out the host, whose address may change when it restarts."""
    name = re.sub(r"^tcp://[^/]*/|^tcp://.*:|^\w+://", "", str(store)).strip("/")
    return re.sub(r"[^\w-]+", "+", name)[-150:]


def _parent(root: Path, store: Store | str) -> Path:
    return root.expanduser().absolute() / name_of(store)
