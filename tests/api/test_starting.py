"""`distsgd.run` and `distsgd.simulate` start the runs of the command line, from any kind of Python program."""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
from commandline import content, environment, finish, the_run, type_in, until
from fake_slurm import FakeSlurm
from refusals import refused

import distsgd
from distsgd.api import one_run

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]

SMALL = {"nodes": 2, "gpus_per_node": 1, "epochs": 1, "device": "cpu"}
TYPED = [f"{key}={value}" for key, value in SMALL.items()]
NET = """
from torch import nn

def net(classes, width=4, note=""):
    assert note in ("", "it's ${a}, (b")
    return nn.Sequential(nn.Flatten(), nn.Linear(64, width), nn.Linear(width, classes))
"""


def python(code, file=None):
    """Start a script from a file or from standard input, as a terminal would."""
    script = Path(file or "input.txt")
    script.write_text(f"import distsgd\nSMALL = {SMALL}\n{code}")
    with script.open() as stdin:
        streams = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        command = [sys.executable, "-W", "error", file or "-"]
        return subprocess.Popen(command, env=environment(), start_new_session=True, **streams)


def output_of(code, file=None):
    done = finish(python(code, file))
    assert (done.status, done.stderr) == (0, "")
    return done.lines


@pytest.mark.parametrize(("start", "launcher"), [("run", []), ("simulate", ["launcher=simulated"])])
def test_python_and_the_command_line_make_the_same_run(start, launcher, tmp_path):
    type_in("algorithm=local_sgd", "period=3", "model.hidden=[8]", *TYPED, *launcher, cwd=tmp_path)
    typed = distsgd.Run(the_run(tmp_path))
    results = tmp_path / 'it\'s ${a}, "é" (b'
    run = getattr(distsgd, start)("local_sgd", period=3, model={"hidden": [8]}, **SMALL, results_dir=results)
    assert run.folder.relative_to(results) == typed.folder.relative_to(tmp_path / "results")
    assert {key for key, value in typed.config.items() if run.config[key] != value} <= {"results_dir", "typed"}
    assert [*run.evaluations.loss] == [*typed.evaluations.loss]
    assert [*run.evaluations.loss[1:]] == [run.summary["loss"]]


def test_a_script_without_a_guard_gets_the_finished_run_of_its_own_function(tmp_path):
    Path("mine.py").write_text(NET)
    type_in(*TYPED, "model=mine:net", "model.width=8", r'''model.note="it's \${a}, (b"''', cwd=tmp_path)
    written = {path: path.stat().st_mtime_ns for path in the_run(tmp_path).rglob("*")}
    Path("code").mkdir()
    Path("mine.py").rename("code/mine.py")
    code = """
from mine import net
print(distsgd.run({"model.width": 8, "model.note": "it's ${a}, (b"}, model=net, quiet=True, **SMALL).folder)
"""
    assert output_of(code, "code/script.py") == [str(the_run(tmp_path))]
    assert written == {path: path.stat().st_mtime_ns for path in the_run(tmp_path).rglob("*")}


def test_a_script_that_names_itself_as_the_model_does_not_start_itself_forever():
    done = finish(python(f"{NET}\ndistsgd.run(model='script:net', **SMALL)", "script.py"))
    assert re.search("ConfigError: .*__main__", done.stderr)


def test_the_example_of_the_guide_runs():
    guide = (Path(__file__).parents[2] / "docs/guide.md").read_text()
    code = re.search(r"## From Python.*?```python\n(.*?)```", guide, re.DOTALL)[1]
    assert re.fullmatch(r"finished /.*/results/runs/local_sgd/\w+ 8", output_of(code, "example.py")[-1])


def test_the_caller_stays_as_it_was():
    output_of("""
import sys
assert not {"torch", "pandas", "omegaconf"} & {*sys.modules}
import logging, os, random, resource, signal, threading, warnings
warnings.simplefilter("ignore", DeprecationWarning)
import hydra
from hydra.core.config_store import ConfigStore

def state():
    return (
        [*map(signal.getsignal, signal.valid_signals())], threading.enumerate(), random.getstate(), {**os.environ},
        [*sys.path], [*sys.meta_path], [*sys.argv], os.getcwd(), os.listdir("/dev/fd"), [*logging.root.handlers],
        resource.getrlimit(resource.RLIMIT_NOFILE), ConfigStore.instance().list(""), hydra.compose(None, ["+a=1"]),
    )

with hydra.initialize_config_dir(os.getcwd(), version_base=None):
    before = state()
    assert distsgd.run("sgp", **SMALL).summary["top1"] > 0
    assert state() == before
assert not {"torch", "pandas"} & {*sys.modules}
""")


def test_two_threads_that_ask_for_one_run_both_get_its_result(capsys):
    with ThreadPoolExecutor() as pool:
        first, second = pool.map(lambda _: distsgd.simulate("sgp", **SMALL).summary, range(2))
    assert first == second != {}
    assert capsys.readouterr().out.count("skipped") == 1


def test_a_config_error_arrives_with_its_fields_and_the_other_mistakes():
    with refused("nodes", 0) as caught:
        distsgd.run("sgp", nodes=0, device="gpu")
    assert "device=gpu" in str(caught.value)
    assert not Path("results").exists()


def test_a_failure_arrives_with_its_rank_and_its_cause(tmp_path):
    Path("mine.py").write_text(NET.replace("assert", "import os; assert os.getenv('RANK') != '1', 'bad luck' #"))
    with pytest.raises(distsgd.RunFailedError, match="bad luck") as caught:
        distsgd.run("sgp", model="mine:net", **SMALL)
    assert caught.value.rank == 1
    assert str(the_run(tmp_path)) in str(caught.value)


def test_a_crash_of_the_launcher_arrives_with_its_traceback():
    Path("mine.py").write_text("1 / 0")
    with pytest.raises(distsgd.RunFailedError, match="ZeroDivisionError"):
        distsgd.run("sgp", model="mine:net", quiet=True, **SMALL)


def test_a_dry_run_of_a_preset_names_its_folder_and_writes_nothing(tmp_path):
    Path("my conf/experiment").mkdir(parents=True)
    Path("my conf/experiment/mine.yaml").write_text("# @package _global_\nseed: 3\n")
    run = distsgd.run("sgp", experiment="mine", config_dir=Path("my conf"), dry_run=True, **SMALL)
    assert (run.state, run.folder.parent) == ("not started", tmp_path / "results/runs/mine")
    assert not Path("results").exists()


@pytest.mark.parametrize(
    ("call", "send", "number"),
    [
        ("distsgd.run('sgp', **LONG)", os.killpg, signal.SIGINT),
        ("distsgd.simulate('sgp', **LONG)", os.kill, signal.SIGINT),
        ("ThreadPoolExecutor().submit(distsgd.simulate, 'sgp', **LONG).result()", os.killpg, signal.SIGINT),
        ("distsgd.run('sgp', **LONG)", os.kill, signal.SIGKILL),
    ],
    ids=["Ctrl-C", "a signal to the caller only", "Ctrl-C with a thread", "the caller is killed"],
)
def test_stopping_the_caller_leaves_no_process_and_an_interrupted_run(call, send, number, tmp_path):
    script = python(f"""
import signal
from concurrent.futures import ThreadPoolExecutor
signal.signal(signal.SIGINT, signal.default_int_handler)  # tests in the background ignore it
LONG = SMALL | dict(epochs=100_000)
{call}
""")
    until(lambda: [*tmp_path.glob("results/runs/*/*/evaluations.jsonl")] or script.poll(), "it trains")
    send(script.pid, number)
    assert finish(script).status == -number
    assert content(the_run(tmp_path) / "state.json")["status"] == "interrupted"


def test_ctrl_c_during_the_checks_leaves_no_file(monkeypatch):
    Path("mine.py").write_text("import os, signal\nos.kill(os.getpid(), signal.SIGINT)")
    with tempfile.TemporaryDirectory() as short:  # tmp_path is too long for sockets
        monkeypatch.setenv("TMPDIR", short)
        with pytest.raises(KeyboardInterrupt):
            distsgd.simulate("sgp", model="mine:net", **SMALL)
        assert not [*Path(short).glob("pymp-*"), *Path().glob("results/runs/*")]


def test_a_slurm_job_is_returned_when_it_is_queued_and_can_be_waited_for(tmp_path_factory, monkeypatch):
    slurm = FakeSlurm(tmp_path_factory.mktemp("slurm"), monkeypatch)
    run = distsgd.run("sgp", launcher="slurm", **SMALL)
    with pytest.raises(distsgd.RunFailedError, match="no record of job 1"):
        run.wait()
    slurm.say("squeue", "1|PENDING|Priority||1:00")
    assert repr(run).endswith(": queued, job 1>")
    with pytest.raises(TimeoutError, match="queued"):
        run.wait(timeout_s=0)

    summary = run.folder / "summary.json"
    clock = SimpleNamespace(monotonic=time.monotonic, sleep=lambda _: summary.write_text('{"algorithm": "sgp"}'))
    monkeypatch.setattr(one_run, "time", clock)
    assert run.wait().state == "finished"

    summary.unlink()
    slurm.say("squeue", "1|TIMEOUT|TimeLimit|n1|0:00")
    with pytest.raises(distsgd.RunFailedError, match="interrupted"):
        run.wait()


def test_a_sweep_makes_a_search_and_its_seeds(tmp_path):
    settings = {"problem": "quadratic", "launcher": "simulated", "nodes": 2, "steps": 20, "results_dir": tmp_path}
    runs = distsgd.sweep(["allreduce", "sgp"], seed=range(2), lr="tune", tuning={"most_rates": 3}, **settings)
    assert [run.state for run in runs] == ["finished"] * 4
    assert {str(run.folder) for run in runs} == {*distsgd.runs(results_dir=tmp_path)["folder"]}


def test_a_sweep_tries_each_graph_of_a_list(tmp_path):
    import networkx as nx

    settings = {"problem": "quadratic", "launcher": "simulated", "nodes": 4, "steps": 4, "results_dir": tmp_path}
    runs = distsgd.sweep("dpsgd", topology=["ring", nx.path_graph(4), nx.star_graph(3)], **settings)
    assert len({run.folder for run in runs}) == 3
    assert runs[2].folder == distsgd.run("dpsgd", topology=nx.star_graph(3), **settings).folder
