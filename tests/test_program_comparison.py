"""The comparison of `scripts/check_programs.py` accepts a right run, and finds each kind of wrong one."""

import json
from dataclasses import replace
from pathlib import Path

import pytest
from programs.comparison import check_ddp, compare, compare_split
from programs.outputs import numbers_in_csv, numbers_in_text, output_of
from programs.records import Life, Machine, Step, read_machine
from programs.report import verdict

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


PARTIAL = "distsgd: these values of the script have covered only this machine's samples: running_loss"
INEXACT = "distsgd: the training is not exact: its result may differ from that of the script alone, because of this"
WHOLE = "distsgd: machine 0 keeps each batch whole, because of that. --set cut=true cuts it anyway\n"
ONE_WORKS = "distsgd: machine 0 CANNOT KEEP THE QUOTAS. So one machine does all the work."


def printed(loss: float = 1, accuracy: float = 1, epochs: int = 3) -> str:
    """The loss falls by more than a half in each epoch, so that its spread could hide a factor."""
    line = "train Loss: {:.4f} Acc: {:.4f}\nval Loss: 1.5 Acc: 0.5\n"
    return "".join(line.format(loss * 4 / 4**epoch, accuracy * 0.3 * epoch) for epoch in range(epochs))


def split_verdict(text: str, draws: bool, first_reads_all: bool = False) -> str:
    def part(samples: range, start: int = 0, end: int = 12) -> Life:
        steps = [Step(1, [2 * step + each for each in samples], step * draws) for step in range(start, end)]
        return Life(steps, weights=7, change=(1.0,))

    first = part(range(2 if first_reads_all else 1))
    killed = Machine([part(range(1, 2), 0, 4), part(range(1, 2), 4)], {})
    alone = Machine([part(range(2))], {}, output_of(printed(), {}))
    return verdict(compare_split(alone, Machine([first], {}, output_of(text, {})), killed, stops_early=False))


OUTPUTS = {  # the text, whether the program draws random numbers, and whether that is right
    "as alone": (printed(), False, True),
    "rounded": (printed(loss=1.001), False, True),
    "a little off": (printed(loss=1.1), False, False),
    "other random numbers": (printed(loss=1.1, accuracy=0.8), True, True),
    "halved loss": (printed(loss=0.5), False, False),
    "halved loss with noise": (printed(loss=0.55), True, False),
    "halved accuracy with noise": (printed(accuracy=0.55), True, False),
    "doubled loss": (printed(loss=2), True, False),
    "not a number": (printed(loss=float("nan")), True, False),
    "named as partial": (printed(loss=0.5) + PARTIAL, False, True),
    "not exact with a reason": (printed(loss=1.1) + INEXACT, False, True),
    "not exact without a reason": (printed(loss=1.1) + INEXACT.partition(",")[0], False, False),
    "an epoch is missing": (printed(epochs=2), True, False),
    "silent": (PARTIAL, True, False),
}


@pytest.mark.parametrize(("text", "draws", "is_right"), OUTPUTS.values(), ids=OUTPUTS)
def test_printed_numbers_are_as_alone_or_explained(text: str, draws: bool, is_right: bool) -> None:
    assert split_verdict(text, draws) == ("right" if is_right else "**wrong**")


def test_no_help_needs_a_reason_and_a_machine_that_reads_everything() -> None:
    assert split_verdict(printed() + WHOLE + ONE_WORKS, False, first_reads_all=True) == "no help, truly explained"
    assert split_verdict(printed() + ONE_WORKS, False, first_reads_all=True) == "**wrong**"
    assert split_verdict(printed() + WHOLE + ONE_WORKS, False) == "**wrong**"


def test_times_speeds_bars_paths_and_own_lines_do_not_count() -> None:
    text = (
        "Epoch: [1][ 1/16] Time 0.311 ( 0.311) Loss 2.5e+00 (2.4e+00) Acc@1  18.75\n"
        " 11%|#  | 11/96 [00:00<00:04, 18.89it/s, loss=3]\r{'loss': '3.3', 'tokens_per_second': '130.1'}\n"
        "saved /runs/loss/2/model.pt after 3 s, with accumulation 4\n"
        "distsgd: machine 0 has loss 7\n"
    )
    expected = {"Epoch Loss": [2.5], "Epoch Loss (mean)": [2.4], "Epoch Acc@1": [18.75], "loss": [3.3]}
    assert numbers_in_text(text) == expected
    assert numbers_in_csv("epoch,time,train/box_loss\n1,2.5,6\n2,5.1,\n") == {"train/box_loss": [6]}


def test_a_score_counts_although_it_follows_a_bar_on_its_line() -> None:
    line = "[INFO] epoch 1: perplexity: 28.5\n"
    for bar in " 64%|### | 61/96 [00:18<00:04,  7.36it/s]", " 1%|  | 1/96 [00:04<07:06,  4.49s/it, loss=3]":
        assert numbers_in_text(f"\r{bar}{line}") == numbers_in_text(line) == {"perplexity": [28.5]}


def test_the_longest_copy_of_a_log_counts(tmp_path: Path) -> None:
    for step, losses in (9, [3]), (10, [3, 2]):
        folder = tmp_path / f"machine-0/out/checkpoint-{step}"
        folder.mkdir(parents=True)
        (folder / "trainer_state.json").write_text(json.dumps([{"loss": each} for each in losses], indent=2))
    (tmp_path / "machine-0.log").write_text("val loss 1.5")
    assert read_machine(tmp_path).output.numbers == {"val loss": [1.5], "loss in trainer_state.json": [3, 2]}
