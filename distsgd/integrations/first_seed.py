"""Under `distsgd join`, seeds torch and numpy for a script that has not done so before it builds its model.

Frozen weights are never sent, so a new head or a new token's embedding must be drawn alike on all machines.
So must the order of a dataset's `shuffle()`.
"""

import linecache
import os
import random
import re
import sys
from pathlib import Path

from distsgd.core.joined import Outcome, joined
from distsgd.core.seeds import stream_seed
from distsgd.core.variables import script_frames

TRAINS = re.compile(r"optim(\b|i[sz]er)|backward\(")
_UNSEEDED: list[int] = []  # the random seed with which torch has started


def remember() -> None:
    _UNSEEDED.append(sys.modules["torch"].default_generator.initial_seed())


def give_to_plain_script() -> None:
    """Such a script may split its data right after importing torch. One that uses distsgd seeds as it likes."""
    launcher = joined()
    files = {each.f_code.co_filename for each in script_frames() if each.f_code.co_name == "<module>"}
    source = "".join(line for file in files for line in linecache.getlines(file))
    if launcher and not launcher.own_data and TRAINS.search(source) and "distsgd" not in source:
        give_unless_seeded(also_python="random.seed(" not in source)


def give_unless_seeded(also_python: bool = False) -> None:
    """The seed depends on the run's name, on the number of the training in its command, and on the process."""
    launcher = joined()
    torch = sys.modules.get("torch")
    is_helper = "--multiprocessing-fork" in sys.orig_argv
    if not (launcher and torch) or is_helper:
        return
    last = launcher.reported
    training = last["training"] + 1 if last.get("state") == Outcome.FINISHED else last.get("first_training", 0)
    seed = stream_seed(training, Path(launcher.folder).parent.name, int(os.environ.get("LOCAL_RANK", 0))) % 2**32
    if torch.initial_seed() in _UNSEEDED:
        torch.manual_seed(seed)
    if also_python:
        random.seed(seed)
    numpy = sys.modules.get("numpy")
    if numpy and getattr(numpy.random.get_bit_generator(), "seed_seq", None) is not None:  # its `seed` removes that
        numpy.random.seed(seed)
