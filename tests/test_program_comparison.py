"""The comparison of `scripts/check_programs.py` accepts a right run, and finds each kind of wrong one."""

from dataclasses import replace

import pytest
from programs.comparison import check_ddp, compare
from programs.records import Life, Machine, Step

FILES = {"checkpoint-2/model": 2, "checkpoint-6/model": 6, "checkpoint-10/model": 10, "model": 12, "config": None}


def life(rank, start=0, end=12, **changes):
    steps = [Step(1 - step / 12, [(2 * step + rank) % 10], 100 * rank + step) for step in range(start, end)]
    return Life([replace(step, **changes) for step in steps], weights=7)


def without(name):
    return {key: value for key, value in FILES.items() if key != name}


DDP = Machine([life(0), life(1)], FILES)
RIGHT = {"survivor": life(0), "before": life(1, 0, 4), "after": life(1, 8), "files": FILES}
SHORT = {"survivor": life(0, 0, 11), "after": life(1, 8, 11)}
CASES = {
    "right": ({}, ""),
    "absent at a checkpoint": ({"files": without("checkpoint-6/model")}, ""),
    "early stopping": (SHORT | {"stops_early": True}, ""),
    "too short": (SHORT, "steps with join"),
    "no return": ({"after": None}, "steps with join"),
    "starts anew": ({"after": life(1)}, "steps with join"),
    "past the end": ({"after": life(1, 8, 13)}, "learning rates"),
    "no decay": (
        {"survivor": life(0, lr=1), "before": life(1, 0, 4, lr=1), "after": life(1, 8, lr=1)},
        "learning rates",
    ),
    "same batches": ({"after": life(0, 8, noise=-1)}, "samples"),
    "overlapping shares": ({"before": life(1, 0, 4, samples=[1, 2, 3, 5])}, "samples"),
    "unused samples": ({"survivor": life(0, samples=[0])}, "samples"),
    "same noise": ({"after": life(1, 8, noise=3)}, "random numbers"),
    "two models": ({"after": replace(life(1, 8), weights=8)}, "final weights"),
    "overwritten checkpoint": ({"files": FILES | {"checkpoint-2/model": 10}}, "saved files"),
    "lost checkpoint": ({"files": without("checkpoint-10/model")}, "saved files"),
    "no final model": ({"files": without("model")}, "saved files"),
    "extra checkpoint": ({"files": FILES | {"checkpoint-14/model": 14}}, "saved files"),
}


def wrong_columns(survivor, before, after, files, **options):
    killed = Machine([before, after] if after else [before], files)
    findings = compare(DDP, Machine([survivor], FILES), killed, **options)
    return ", ".join(column for column, each in findings.items() if not each.is_right)


@pytest.mark.parametrize(("changes", "column"), CASES.values(), ids=CASES)
def test_a_fault_shows_in_its_column_only(changes, column):
    assert wrong_columns(**RIGHT | changes) == column


def test_processes_that_train_apart_are_no_ddp():
    assert check_ddp(DDP).is_right
    assert not check_ddp(Machine([life(0), replace(life(1), weights=8)], FILES)).is_right
