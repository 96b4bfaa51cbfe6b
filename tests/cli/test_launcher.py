"""The launcher and the other commands, around commands that do not train."""

import errno
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from unittest import mock

import pytest
from joined_machines import DISTSGD, VARIABLES

from distsgd.cli import launcher, status
from distsgd.cli.child import with_port
from distsgd.cli.hosted_folder import HostedFolder
from distsgd.cli.main import main
from distsgd.cli.seat import Seat
from distsgd.core.elastic import seats as seating
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.meeting.folder import Folder

PLAIN_TRAINING = "import torch; x = torch.ones(1, requires_grad=True); x.sum().backward(); torch.optim.SGD([x]).step()"
PLACE = "tcp://127.0.0.1:1/run"


def python(code, *flags):
    return [sys.executable, *flags, "-c", code]


@pytest.mark.multiproc
def test_a_crash_is_followed_by_longer_and_longer_pauses_up_to_the_limit(machines):
    only = machines.join(python("print('a start'); exit(3)"), "--machines", "1", "--restarts", "2")
    assert machines.ends(only) == [3]
    assert only.output.count("a start\n") == 3
    assert [line.split("again in ")[1][:3] for line in only.output.splitlines() if "again in" in line] == ["1 s", "2 s"]


@pytest.mark.multiproc
@pytest.mark.parametrize(
    ("command", "text"),
    [
        (python("pass"), "WITHOUT JOINING"),
        pytest.param(
            python(PLAIN_TRAINING + "; print('a step', 'alone')"), "would train alone", marks=pytest.mark.slow
        ),
        pytest.param(python(PLAIN_TRAINING, "-I"), "WITHOUT JOINING", marks=pytest.mark.slow),
    ],
    ids=["no training", "a plain optimizer", "without our hooks"],
)
def test_a_command_that_cannot_be_distributed_says_so_and_is_not_started_again(machines, command, text):
    only = machines.join(command, "--machines", "2")
    assert machines.ends(only) == [2]
    assert (text in only.output, "starts again" in only.output, "a step alone" in only.output) == (True, False, False)


@pytest.mark.multiproc
@pytest.mark.slow
def test_deepspeed_is_refused_with_the_setting_to_use_instead(machines, tmp_path):
    (tmp_path / "deepspeed.py").write_text("def initialize(): print('it', 'trains')")
    only = machines.join(
        python("import deepspeed; deepspeed.initialize()"), "--machines", "2", PYTHONPATH=str(tmp_path)
    )
    assert machines.ends(only) == [2]
    assert ("fsdp_version: 2" in only.output, "it trains" in only.output) == (True, False)


@pytest.mark.multiproc
def test_the_command_is_a_world_of_its_own_and_keeps_the_users_sitecustomize(machines, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import os; os.environ['CUSTOM'] = 'yes'")
    code = "import os; print([*map(os.getenv, ('RANK', 'WORLD_SIZE', 'CUSTOM'))], os.getenv('MASTER_PORT'))"
    command = python(code)
    only = machines.join(
        ["env", "-u", "CUSTOM", *command], "--machines", "1", RANK="3", WORLD_SIZE="4", PYTHONPATH=str(tmp_path)
    )
    machines.ends(only)
    assert "[None, None, 'yes']" in only.output
    assert "] 29500" not in only.output


@pytest.mark.multiproc
def test_ctrl_c_ends_a_command_that_has_not_joined_and_another_secret_is_refused(machines):
    only = machines.join(python("import time; time.sleep(200)"), "--machines", "2")
    assert [row["state"] for row in machines.status()] == ["starting"]
    stranger = machines.type_in("status", DISTSGD_SECRET="another secret of enough length")
    assert (stranger.returncode, "DISTSGD_SECRET differs" in stranger.stderr) == (1, True)
    only.process.send_signal(signal.SIGINT)
    assert machines.ends(only) == [130]


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (f"join {PLACE} --machines 2", "COMMAND: is missing"),
        (f"join {PLACE} --machines 2 python train.py", "Write -- before your command"),
        (f"join {PLACE} --machines 65 -- python", "--machines 65: must be from 1 to 64"),
        (f"join {PLACE} --method dilocco -- python", "diloco"),
        (f"join {PLACE} --set period -- python", "must be KEY=VALUE"),
        (f"join {PLACE} --set rank=1 -- python", "is decided by distsgd join"),
        (f"join {PLACE} -- no-such-program", "no such program"),
        ("join localhost:29500 -- python", "write tcp://localhost:29500"),
        ("join gpu-box:4000/run-1 -- python", "write tcp://gpu-box:4000/run-1"),
        (f"join {PLACE} -- train.py --lr 1", "write -- python train.py --lr 1"),
        (f"join {PLACE} -- LR=1 python train.py", "write -- env LR=1 python train.py"),
        (f"join {PLACE} -- ./job.sh", "does not begin with #!"),
        (f"join {PLACE} -- {sys.executable} -u trian.py", "trian.py: there is no such file"),
        ("join place -- sh", "--machines: is needed"),
        ("join place -- sh", "check its address and name"),
        ("status place", "no machine has joined there"),
        ("stop place", "has started no machine there"),
    ],
)
def test_wrong_words_are_refused_before_anything_starts(words, text, capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DISTSGD_SECRET", VARIABLES["DISTSGD_SECRET"])
    (tmp_path / "job.sh").write_text("true\n")
    (tmp_path / "job.sh").chmod(0o755)
    with pytest.raises(SystemExit, match="2"):
        main(words.split())
    assert text in capsys.readouterr().err


def test_a_join_whose_tunnel_is_down_names_the_tunnel(capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DISTSGD_SECRET", VARIABLES["DISTSGD_SECRET"])
    monkeypatch.setattr(launcher, "GLANCE_S", 0.0)
    with socket.create_server(("127.0.0.1", 0)) as earlier:
        port = earlier.getsockname()[1]
    with pytest.raises(SystemExit, match="2"):
        main(["join", f"tcp://127.0.0.1:{port}", "--", "sh"])
    assert f"If port {port} should be a tunnel" in capsys.readouterr().err


def test_the_commands_load_neither_torch_nor_hydra_nor_pandas(tmp_path):
    code = "import sys; from distsgd.cli import main, launcher, starting, status, stopping\n"
    code += "assert not {'torch', 'hydra', 'pandas', 'typer', 'rich'} & {*sys.modules}"
    subprocess.run(python(code), check=True, timeout=100)
    assert "join" in subprocess.check_output([*DISTSGD, "--help"], text=True, env=os.environ, timeout=100)


def test_machines_that_come_at_once_get_different_ranks(tmp_path):
    store, done = Folder(tmp_path / "place"), threading.Event()
    seats = [Seat(store, tmp_path / f"{number}.json") for number in range(8)]
    taken = threading.Barrier(len(seats) + 1, timeout=100)

    def live(seat):
        seat.take()
        waiting = threading.Thread(target=taken.wait)
        waiting.start()
        while not done.wait(0.1):
            seat.announce({})
        waiting.join()

    threads = [threading.Thread(target=live, args=[each]) for each in seats]
    for each in threads:
        each.start()
    try:
        taken.wait()
    finally:
        done.set()
        for each in threads:
            each.join()
    assert sorted(each.rank for each in seats) == [*range(8)]
    assert all(each.is_kept() for each in seats)


def test_a_machine_gets_its_rank_back_unless_another_has_taken_it_meanwhile(tmp_path, monkeypatch):
    monkeypatch.setattr(seating, "SILENT_S", 0.3)
    store = Folder(tmp_path / "place")
    (first := Seat(store, tmp_path / "first.json")).take()
    (again := Seat(store, tmp_path / "first.json")).take()
    assert (first.rank, again.rank, again.is_kept(), first.is_kept()) == (0, 0, True, False)
    (other := Seat(store, tmp_path / "other.json")).take()
    assert (other.rank, other.is_kept(), again.is_kept()) == (0, True, False)


def test_what_a_worker_sends_stays_text(tmp_path, capsys):
    store, evil = Folder(tmp_path), "\x1b[2J\n\x07\u202e"
    (seat := Seat(store, tmp_path / "seat.json")).take()
    seat.announce({"machine": evil, "state": "training", "restarts": evil})
    report = {"method": evil, "loss": evil, "total": 1e400, "links": {evil: evil}, "stage": [evil], "latency_s": {}}
    Rendezvous("training-0", store).announce(0, step=7, report=report)
    status.show(store, False, "table")
    header, row = capsys.readouterr().out.splitlines()
    assert row.isprintable()
    assert row.count(r"\x1b[2J\n") == 3
    assert row[header.index("step") :].startswith("7 ")
    status.show(store, False, "json")
    assert (text := capsys.readouterr().out.strip()).isprintable()
    assert json.loads(text)["machines"][0]["machine"] == evil


@pytest.mark.multiproc
@pytest.mark.slow_after_first
@pytest.mark.parametrize("words", [["-c", "import nosuch"], ["-m", "nosuch"], ["-c", "exit(2)"], ["-c", "("]])
def test_what_cannot_succeed_is_not_tried_again_and_binds_nothing(machines, words):
    only = machines.join([sys.executable, *words], "--machines", "3")
    assert machines.ends(only) != [0]
    assert "That looks like a mistake" in only.output
    machines.ends(machines.join(["sh", "-c", "echo $DISTSGD_JOINED"], "--machines", "2", on=only))
    assert '"shares": 2' in only.output
    assert "starts again" not in only.output


@pytest.mark.multiproc
@pytest.mark.slow
def test_a_server_stays_for_another_run_on_its_port(machines):
    first = machines.join(["sleep", "200"], "--machines", "1")
    machines.place = machines.place.replace("run-1", "run-2")
    second = machines.join(["sleep", "200"], "--machines", "1")
    first.process.send_signal(signal.SIGINT)
    machines.until_said(first, "still runs the meeting place")
    assert machines.type_in("stop").returncode == 0
    assert machines.ends(first, second) == [130, 0]


@pytest.mark.multiproc
@pytest.mark.slow
def test_a_port_that_another_program_holds_is_named(machines):
    with socket.create_server(("127.0.0.1", 0)) as other:
        machines.place = f"tcp://127.0.0.1:{other.getsockname()[1]}/run-1"
        only = machines.join(["true"], "--machines", "1")
        assert machines.ends(only) == [2]
    [line] = only.output.splitlines()
    assert f"(process {os.getpid()}); choose another port" in line


def test_a_server_on_a_full_disk_keeps_its_records_but_takes_no_final_model(tmp_path):
    values = HostedFolder(tmp_path)
    values.put("run/machines/old", b"1")
    with mock.patch("distsgd.core.meeting.folder._write_new", side_effect=OSError(errno.ENOSPC, "full")):
        values.put("run/machines/old", b"2")
        assert [values.create("run/team/view", value) for value in (b"a", b"b")] == [True, False]
        with pytest.raises(OSError, match="full"):
            values.put("other/training-0/final.parts/x-0", b"")
    assert (values.get("run/machines/old"), sorted(values.names("run/"))) == (b"2", ["machines", "team"])
    values.close()
    assert Folder(tmp_path).get("run/team/view") == b"a"


@pytest.mark.multiproc
def test_the_version_and_both_commands_come_from_python_m():
    def printed(*words):
        return subprocess.check_output([sys.executable, "-m", *words], text=True, timeout=100)

    assert printed("distsgd.cli", "--version") == printed("distsgd", "--version") != ""
    assert "--machines" in printed("distsgd", "join", "--help")


@pytest.mark.parametrize(
    "line",
    [
        "accelerate launch {} --multi_gpu train.py",
        "env A=1 venv/bin/accelerate launch {} --main_process_port 4000 train.py",
        "python -m accelerate.commands.launch {} train.py",
        "uv run accelerate-launch {} train.py",
        "python train.py accelerate launch",
        "accelerate test",
    ],
)
def test_only_accelerates_launcher_is_given_a_port(line):
    assert with_port(line.format("").split(), "7") == line.format("--main_process_port 7").split()


@pytest.mark.multiproc
def test_accelerate_gets_the_free_port(machines, tmp_path):
    (program := tmp_path / "accelerate").write_text('#!/bin/sh\n[ "$3" = "$MASTER_PORT" ] && echo "$2 is free"')
    program.chmod(0o755)
    machines.ends(only := machines.join([str(program), "launch", "-m", "train"], "--machines", "1"))
    assert "--main_process_port is free" in only.output
