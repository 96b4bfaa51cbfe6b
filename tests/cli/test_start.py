"""`distsgd start` as typed, on a machine whose only addresses are on loopback."""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from joined_machines import DISTSGD, PATIENCE_S, VARIABLES, script

from distsgd.cli.started_runs import StartedRuns
from distsgd.core.files import read_json, write_json

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
COMMAND = sys.executable, str(Path(__file__).with_name("reporting_script.py"))
ON_HOST = (
    "import runpy; from distsgd.cli import addresses; addresses.own_hosts = lambda: [{!r}]; runpy.run_module('distsgd')"
)
SLOW = "it is 30 times slower than machine 0"


def launch(machines, machine, words, secret, said="the script runs"):
    before = machine.output.count(said)
    machine.start(*words, DISTSGD_SECRET=secret)
    machines.until(lambda: machine.output.count(said) > before or machine.process.poll() is not None)
    return machine


def start(machines, *flags, on=None, command=COMMAND, host="127.0.0.1", secret="", **more):
    words = sys.executable, "-c", ON_HOST.format(host), "start", *flags, "--", *command
    return launch(machines, on or machines.add(), words, secret, **more)


def line_of(machine):
    return re.findall(r"\n    (distsgd join .*?)\n\n", machine.output, re.DOTALL)[-1]


def paste(machines, first, on=None, **more):
    """Do what the first machine's log says."""
    shown = subprocess.check_output(["sh", "-c", re.search("`(grep .*)`", first.output)[1]], text=True)
    words = "sh", "-c", f"exec {shlex.quote(sys.executable)} -m {line_of(first)}"
    return launch(machines, on or machines.add(), words, shown.split('"')[3], **more)


def type_in(machine, *words, code=0, secret=""):
    options = {"env": os.environ | VARIABLES | {"DISTSGD_SECRET": secret}, "cwd": machine.folder}
    done = subprocess.run([*DISTSGD, *words], capture_output=True, text=True, timeout=PATIENCE_S, **options)
    assert done.returncode == code, done.stderr
    return done.stderr if code else done.stdout


def stop(machines, *running):
    type_in(running[0], "stop")
    assert machines.ends(*running) == [0] * len(running)


def told(machine, *keys):
    return [read_json(machine.folder / "told.json")[key] for key in keys]


def run_of(machine):
    return StartedRuns(machine.folder / ".distsgd").last()


def test_the_printed_line_gives_another_machine_the_same_training_also_after_a_stop(machines):
    odd = ["two words", "it's", "$HOME", "*", "a\nb", "", "--"]
    flags = "--method", "diloco", "--set", "outer={lr: 0.5}"
    a = start(machines, *flags, command=[*COMMAND, *odd])
    b = paste(machines, a)
    for each in (a, b):
        assert told(each, "batch", "machines", "shares", "method") == ["split", 1, 1, "diloco"]
        assert told(each, "settings", "arguments") == [{"outer": {"lr": 0.5}}, odd]
        assert "--batch split: the script keeps its steps" in each.output
    assert "another distsgd start is running" in type_in(a, "start", machines.place, "--", "true", code=2)
    for wrong in (["--batch", "grow"], ["--own-data"]):
        assert "has begun with --batch split" in type_in(a, "join", run_of(a).place, *wrong, "--", "true", code=2)
    assert len(json.loads(type_in(a, "status", "--format", "json", secret="another run's"))["machines"]) == 2
    before = run_of(a), line_of(a)
    stop(machines, a, b)
    assert type_in(a, "status").count("stopped") == 2
    assert "is not running" in type_in(a, "stop", code=1)
    start(machines, *flags, command=[*COMMAND, *odd], on=a)
    assert (run_of(a), line_of(a)) == before
    stop(machines, a)
    files = [each for each in machines.folder.rglob("*") if each.is_file() and run_of(a).secret in each.read_text()]
    assert [(each.name, each.stat().st_mode & 0o777) for each in files] == [("start.json", 0o600)]


def test_a_run_moves_if_its_port_or_address_is_gone_and_all_keep_their_folders(machines):
    a = start(machines)
    b = paste(machines, a)
    before = [told(each, "folder", "rank") for each in (a, b)]
    stop(machines, a, b)
    with socket.create_server(("127.0.0.1", int(re.search(r":(\d+)/", run_of(a).place)[1]))):
        stop(machines, start(machines, on=a))
    assert "another program has taken port" in a.output
    moved = run_of(a)
    paste(machines, start(machines, on=a, host="127.0.0.2"), on=b)
    assert run_of(a) == moved._replace(place=moved.place.replace("127.0.0.1", "127.0.0.2"))
    assert a.output.count("THE LINE HAS CHANGED") == 2
    assert [told(each, "folder", "rank") for each in (a, b)] == before


def test_a_copy_of_the_folder_joins_the_run_and_does_not_fork_it(machines):
    a = start(machines)
    b = machines.add()
    (b.folder / ".distsgd").mkdir()
    shutil.copy(a.folder / ".distsgd/start.json", b.folder / ".distsgd")
    start(machines, on=b, host="127.0.0.2")
    assert told(b, "place", "rank", "serves") == [run_of(a).place, 1, False]


def test_each_command_has_its_own_run_unless_the_place_is_named(machines):
    a = machines.add()

    def run(*flags, argument):
        stop(machines, start(machines, *flags, on=a, command=[*COMMAND, argument]))
        return run_of(a).place, run_of(a).secret

    first = run(argument="1")
    second = run(argument="2")
    assert {*first}.isdisjoint(second)
    assert run(argument="1") == first
    assert run(second[0], argument="3") == second
    assert a.output.count("A NEW RUN") == 1


def test_a_finished_run_is_followed_by_another(machines):
    (machines.folder / "finish").touch()
    a = machines.add()

    def run(*flags, code=0):
        assert machines.ends(start(machines, *flags, on=a)) == [code]
        return run_of(a).place

    assert len({run(), run(), last := run("--new")}) == 3
    assert run(last, code=2) == last
    assert a.output.count("the script runs") == 3


def test_a_named_place_on_loopback_is_said_to_need_a_tunnel(machines):
    a = start(machines, machines.place)
    assert "other machines reach 127.0.0.1 only through a tunnel" in a.output


def test_a_shared_folder_the_users_secret_and_own_data(machines):
    a = start(machines, "../the place", "--own-data", secret=VARIABLES["DISTSGD_SECRET"])
    b = paste(machines, a)
    assert run_of(a).secret == VARIABLES["DISTSGD_SECRET"]
    assert told(a, "batch", "own_data") == told(b, "batch", "own_data") == ["grow", True]
    assert "--own-data implies --batch grow" in a.output
    stop(machines, a, b)


@pytest.mark.parametrize(("flags", "batch"), [(["--batch", "grow"], "grow"), (["--batch", "split"], "split")])
def test_later_machines_follow_a_run_that_join_has_begun(machines, flags, batch):
    a = machines.join(COMMAND, "--machines", "2", *flags)
    machines.until_said(a, "the script runs")
    b = start(machines, machines.place, secret=VARIABLES["DISTSGD_SECRET"])
    assert told(a, "batch", "shares") == told(b, "batch", "shares") == [batch, 2]
    assert ("an epoch has 1/2 of the script's steps" in a.output) == (batch == "grow")
    assert ("DOES NOT SPLIT" in b.output) == (batch == "grow")


def test_the_others_say_once_why_a_machine_is_idle_and_so_do_status_and_the_summary(machines):
    a = machines.add()
    split = {"quota": 1.0, "samples": 80, "saved_s": 200, "left_out": 0, "is_exact": True}
    write_json(a.folder / "report.json", {"split": split})
    start(machines, on=a)
    b = machines.add()
    write_json(b.folder / "report.json", {"idle": None})
    paste(machines, a, on=b)
    write_json(b.folder / "report.json", {"idle": SLOW})
    machines.until_said(a, verdict := f"machine 1 gets no work, because {SLOW}")
    shown = json.loads(type_in(a, "status", "--format", "json"))
    rows = [(row["state"], row["quota"], row["idle"]) for row in shown["machines"]]
    assert (shown["saved_s"], rows) == (200, [("training", 1, None), ("waiting", 0, SLOW)])
    saved = "time saved over the fastest machine alone: at most 3 min"
    assert type_in(a, "status").splitlines()[-2:] == [verdict, saved]
    (machines.folder / "finish").touch()
    assert machines.ends(a, b) == [0, 0]
    assert [each.output.count("gets no work") for each in (a, b)] == [1, 0]
    assert all(f"got no work, because {SLOW}" in each.output for each in (a, b))
    assert (saved in a.output, "MISSING" in a.output) == (True, False)


def test_a_real_training_takes_a_second_machine_and_fetch_needs_no_arguments(machines):
    with machines.slowly():
        a = start(machines, "--batch", "grow", command=script("own_loop", '{"steps": 400}'), said="trains alone")
        b = paste(machines, a, said="have met")
        type_in(a, "fetch", "-o", "early.pt")
    machines.one_result(a, b)
    assert "final model" in type_in(a, "fetch")
    assert torch.load(a.folder / "model.pt").keys() == torch.load(a.folder / "early.pt").keys()
