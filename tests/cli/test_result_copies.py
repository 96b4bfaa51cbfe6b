"""Which files count as a script's results, and which copies of them stay."""

import os
from pathlib import Path

import pytest

from distsgd.cli.results import MOST_RESULTS, Results
from distsgd.core.joined import Joined, Outcome


@pytest.fixture
def results(tmp_path, monkeypatch):
    (folder := tmp_path / "work/own").mkdir(parents=True)
    monkeypatch.chdir(folder.parent)
    command = ["sh", "-c", f"python train.py --out=../named --sep / {'x' * 5000}; python export.py '../model.onnx'"]
    return Results(Joined("place", 0, 1, str(folder), 1, 0), command, [folder])


def write(name, time_s, text="text"):
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(text)
    os.utime(name, (time_s, time_s))


def note(results, number=0, **facts):
    usual = {"begun_at": 1, "last_step_at": 10, "step": 5, "has_trained": True, "paths": []}
    results.joined.note_training(number, **usual | facts)


def copied(results):
    results.copy()
    return {each.name: each.read_text() for each in results.copies.rglob("*") if each.is_file()}


def test_results_lie_between_two_trainings_in_named_places_and_outlive_a_refusal(results, tmp_path):
    note(results, paths=[str(tmp_path / "scripts")])
    note(results, 1, begun_at=20, last_step_at=None)
    results.joined.report(Outcome.REFUSED)
    for name in ("a", "../named/b", "../scripts/c", "../model.onnx", "../unnamed/d", "own/e", "train.log"):
        write(name, 15)
    write("checkpoint of the first", 5)
    write("checkpoint of the second", 25)
    assert {*copied(results)} == {"a", "b", "c", "model.onnx"}


def test_a_copy_gives_way_only_to_a_better_one(results):
    starts = [("half", True), ("complete", True), ("less", True), ("long but untrained", False)]
    kept = []
    for text, has_trained in starts:
        note(results, has_trained=has_trained)
        write("result", 15, text)
        kept.append(copied(results)["result"])
    assert kept == ["half", "complete", "complete", "complete"]


@pytest.mark.parametrize(("steps", "count"), [([5] * 50, MOST_RESULTS), (range(50), 1)])
def test_copies_stay_bounded_over_many_restarts(results, steps, count):
    for time_s, step in enumerate(steps, start=10):
        note(results, step=step, last_step_at=time_s)
        write(f"saved at {time_s}", time_s)
        results.copy()
    assert len(copied(results)) == count


def test_a_record_alone_names_results_and_their_first_copy_stays(results):
    write("result", 15, "first")
    assert results.copy(["result", "deleted"])
    note(results, has_trained=False)
    write("result", 15, "the second")
    assert copied(results) == {"result": "first"}
