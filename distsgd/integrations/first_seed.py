"""Under `distsgd join`, seeds torch for a framework's script that has not done so before it builds its model.

Frozen weights are never sent, so a new head or a new token's embedding must be drawn alike on all machines.
"""

import os
import sys
from pathlib import Path

from distsgd.core.joined import Outcome, joined
from distsgd.core.seeds import stream_seed

_UNSEEDED: list[int] = []  # the random seed with which torch has started


def remember() -> None:
    _UNSEEDED.append(sys.modules["torch"].default_generator.initial_seed())


def give_unless_seeded() -> None:
    """The seed depends on the run's name, on the number of the training in its command, and on the process."""
    launcher = joined()
    torch = sys.modules.get("torch")
    is_helper = "--multiprocessing-fork" in sys.orig_argv
    if launcher and torch and torch.initial_seed() in _UNSEEDED and not is_helper:
        last = launcher.reported
        training = last["training"] + 1 if last.get("state") == Outcome.FINISHED else last.get("first_training", 0)
        process = int(os.environ.get("LOCAL_RANK", 0))
        torch.manual_seed(stream_seed(training, Path(launcher.folder).parent.name, process) % 2**32)
