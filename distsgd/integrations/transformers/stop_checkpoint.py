"""Leaves a checkpoint of Trainer's own after `distsgd stop`, so that the training can go on without distsgd.

It is written into a hidden folder first. So a failed save leaves nothing, and Trainer deletes no other checkpoint.
"""

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from distsgd.integrations.elastic.team import Team
from distsgd.integrations.muting.private_files import move_merging
from distsgd.integrations.muting.stages import MUTING
from distsgd.integrations.patching import patched
from distsgd.participant.participant import Participant

RESUMABLE = {"save_only_model": False, "push_to_hub": False, "save_strategy": "no"}  # "no" keeps the best one's path


def save_at_stop(trainer: Any, team: Team, participant: Participant) -> None:
    """All processes of a machine call this together, while the model shows the average."""
    if MUTING.is_muted:
        return
    output = Path(trainer.args.output_dir)
    draft = output / f".distsgd-draft-{participant.rank}"
    name = f"checkpoint-{trainer.state.global_step}"
    problems = [problem for each in participant.processes.gather(_write(trainer, draft)) for problem in each]
    if participant.processes.rank != 0:
        return
    if not problems:
        with _noting(problems):
            output = team.own_folder(output, claims=True)
            output.mkdir(exist_ok=True)
            move_merging(draft / name, output / name)  # callbacks may have added files to an earlier save of this step
    shutil.rmtree(draft, ignore_errors=True)
    if problems:
        participant.say(
            f"COULD NOT WRITE Trainer's {output / name} ({problems[0]}). The same join continues without it"
        )
    else:
        participant.say(f"has written {output / name}, from which Trainer also resumes without distsgd")


def _write(trainer: Any, folder: Path) -> list[str]:
    """Return this process's errors."""
    problems: list[str] = []
    given = {key: getattr(trainer.args, key) for key in RESUMABLE}
    save = trainer._save

    def save_model(*arguments: Any, **options: Any) -> None:
        """It saves the arguments too. After an error it goes on, because the other processes wait further down."""
        with _noting(problems), patched(trainer.args, given):
            save(*arguments, **options)

    methods: dict[str, Callable[..., Any]] = {
        "_save": save_model,
        "_get_output_dir": lambda *_, **__: str(folder),
        "create_model_card": lambda *_, **__: None,  # TRL would write it into the output folder
    }
    with _noting(problems), patched(trainer, methods), patched(trainer.args, RESUMABLE):
        type(trainer)._save_checkpoint(trainer, trainer.model_wrapped, None)
    return problems


@contextmanager
def _noting(problems: list[str]) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # torch and safetensors each have their own error for a full disk
        problems.append(str(error.__context__ or error))
