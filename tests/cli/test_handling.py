"""What users do to `distsgd join` loses no work, and ends in a true message. These are real processes and signals."""

import json
import os
import resource
import shlex
import shutil
import signal
import subprocess
import sys

import psutil
import pytest
from joined_machines import DISTSGD, SCRIPTS, TORCHRUN, VARIABLES, python_for, script

pytestmark = [pytest.mark.multiproc, pytest.mark.slow, pytest.mark.real_python]
ALONE = "--machines", "1"
WITH_SCRIPTS = f"{SCRIPTS}:{SCRIPTS.parents[2]}"


def loop(is_ordinary=False, **options):
    return script("handled", json.dumps(options), is_ordinary=is_ordinary)


def shell(*commands):
    return ["sh", "-c", "; ".join(map(shlex.join, commands))]


def saved_step(machine):
    return max((int(file.stem) for file in machine.folder.rglob("*.complete")), default=None)


def fill_disk(machines, machine):
    (machine.folder / "full").touch()
    machines.until(lambda: not (machine.folder / "full").exists())


def make_room(machine):
    for process in psutil.Process(machine.process.pid).children(recursive=True):
        process.rlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY,) * 2)


@pytest.mark.gate
def test_a_closed_pipe_and_three_signals_lose_no_step_and_end_the_shell_script(machines):
    a = machines.add()
    words = [*DISTSGD, "join", machines.place, *ALONE, "--", *shell(loop(), ["touch", "published"])]
    with machines.slowly():
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        a.process = subprocess.Popen(words, cwd=a.folder, env=os.environ | VARIABLES, **pipes)
        a.process.stdout.close()
        machines.until_batches(a, 4)
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGINT):
            a.process.send_signal(number)
        assert machines.ends(a) == [130]
    assert saved_step(a) == len(a.batches)
    assert not (a.folder / "published").exists()


def test_signals_to_every_process_lose_no_step(machines):
    with machines.slowly():
        a = machines.join(shell(loop(), ["true"]), *ALONE)
        machines.until_batches(a, 4)
        everybody = [top := psutil.Process(a.process.pid), *top.children(recursive=True)]
        for process in everybody:
            process.terminate()
        everybody[-1].send_signal(signal.SIGINT)
        assert machines.ends(a) == [143]
    assert saved_step(a) == len(a.batches)
    assert "WITHOUT SAVING" not in a.output


def test_a_signal_between_two_loops_waits_for_the_save(machines):
    between = "__import__('signal').raise_signal(15)\nnext(optimizer.steps(100))"
    code = (SCRIPTS / "handled.py").read_text().replace("optimizer.finish()", between)
    command = [python_for("handled"), "-c", code, json.dumps({"steps": 5})]
    a = machines.join(command, *ALONE, "--restarts", "0", PYTHONPATH=WITH_SCRIPTS)
    assert (machines.ends(a), saved_step(a)) == ([143], 5)


DYING_LOADER = """
import os, runpy, signal, sys, task
read = task.Data.__getitem__

def read_or_die(data, place):
    is_time = os.path.exists("batches") and len(open("batches").readlines()) == task.OPTIONS["at"]
    if is_time and not os.path.exists("died"):
        open("died", "w").close()
        signal.raise_signal(signal.SIGTERM)
        raise RuntimeError("the loader's worker was killed")
    return read(data, place)

task.Data.__getitem__ = read_or_die
runpy.run_module(sys.argv[2], run_name="__main__")
"""


def test_lightning_takes_no_extra_step_after_a_signal_has_ended_its_loader(machines):
    options = json.dumps({"at": 5, "arguments": {"max_epochs": 2}})
    command = [python_for("with_lightning"), "-c", DYING_LOADER, options, "with_lightning"]
    machines.one_result(a := machines.join(command, *ALONE, PYTHONPATH=WITH_SCRIPTS))
    assert ("has its checkpoint of step 5 " in a.output, len(a.batches)) == (True, 48)


def test_accelerate_saves_after_a_signal_has_ended_its_evaluation(machines):
    command = [python_for("with_accelerate"), "-c", DYING_LOADER, json.dumps({"at": 24}), "with_accelerate"]
    a = machines.join(command, *ALONE, "--restarts", "0", PYTHONPATH=WITH_SCRIPTS)
    assert machines.ends(a) != [0]
    assert saved_step(a) == 12  # two batches make a step


def test_results_outlive_a_signal_while_they_are_saved_a_later_error_and_a_repeated_command(machines):
    saving = """
os.kill(distsgd.core.joined.joined().launcher, 15) if "step" in dir() else None
time.sleep(1)
Path("history").write_text(str(globals().get("step")))
1 / 0
"""
    (machines.folder / "train.py").write_text("import os\n" + (SCRIPTS / "handled.py").read_text() + saving)
    command = ["bash", "-ce", f"{sys.executable} ../train.py | cat"]
    a = machines.join(command, *ALONE, PYTHONPATH=WITH_SCRIPTS)
    assert (machines.ends(a), (a.folder / "history").read_text()) == ([143], "239")
    assert machines.ends(machines.join(command, on=a, PYTHONPATH=WITH_SCRIPTS)) == [1]
    assert (a.folder / ".distsgd/run-1/0/results/history").read_text() == "239"
    assert "starts again" not in a.output


def test_what_accelerate_saves_elsewhere_before_its_end_is_copied_before_a_restart(machines):
    saving = """
import os, pathlib, sys
file = pathlib.Path(sys.argv[2])
is_first = not file.exists()
file.write_text("first" if is_first else "second")
os.kill(os.getpid(), 9) if is_first else None
"""
    code = (SCRIPTS / "with_accelerate.py").read_text() + saving
    command = [python_for("with_accelerate"), "-c", code, json.dumps({"epochs": 2}), "../history"]
    machines.one_result(a := machines.join(command, *ALONE, PYTHONPATH=WITH_SCRIPTS))
    assert [each.read_text() for each in a.folder.glob(".distsgd/run-1/0/results/**/history")] == ["first"]
    assert "the script has saved result.pt" in a.output


def test_stop_fails_on_full_disks_and_the_machines_stop_once_one_has_room(machines):
    with machines.slowly():
        a, b = machines.pair(loop())
        for each in (a, b):
            fill_disk(machines, each)
        stopped = machines.type_in("stop")
    assert (stopped.returncode, "HAS NOT STOPPED" in stopped.stderr) == (1, True)
    assert [each.process.poll() for each in (a, b)] == [None, None]
    assert "make room there, and fetch again" in machines.type_in("fetch").stderr  # the limit holds for TMPDIR too
    make_room(b)
    assert machines.ends(a, b) == [0, 0]
    assert saved_step(b) == len(b.batches)
    assert "needs the checkpoint of machine 1" in a.output
    machines.one_result(*(machines.join(loop(), on=each) for each in (a, b)))
    assert len(a.batches) == 240


def test_a_machine_that_cannot_save_trains_on_until_it_is_forced(machines):
    with machines.slowly():
        a = machines.join(loop(), *ALONE)
        fill_disk(machines, a)
        a.process.send_signal(signal.SIGINT)
        machines.until_said(a, "DOES NOT EXIT")
        machines.until_batches(a, 3)
        a.process.send_signal(signal.SIGQUIT)
        assert machines.ends(a) == [130]
    assert "WITHOUT SAVING" in a.output


def test_changes_are_named_on_resuming_and_status_answers_after_the_end(machines):
    with machines.slowly():
        a = machines.join(loop(is_ordinary=True), *ALONE)
        machines.until(lambda: saved_step(a))  # without being asked, and long before --save-every
        machines.until(lambda: machines.status()[0]["checkpoint_age_s"] is not None)
        assert machines.status()[0]["left_s"] > 0
        (a.folder / "stuck").touch()
        machines.until(lambda: machines.status()[0]["steps_per_s"] == 0)
        assert "stalled for" in machines.type_in("status").stdout
        (a.folder / "stuck").unlink()
        assert (machines.type_in("stop").returncode, machines.ends(a)) == (0, [0])
    assert machines.ends(machines.join(loop(is_ordinary=True, lr=0.5), on=a)) == [2]
    shown = machines.type_in("status", "--folder", a.folder / ".distsgd")
    assert (shown.returncode, "machine 0: lr of the optimizer" in shown.stdout) == (0, True)
    assert machines.ends(machines.join(loop(is_ordinary=True, samples=50), on=a)) == [2]
    machines.one_result(machines.join(loop(is_ordinary=True, samples=50), "--set", "check=false", on=a))
    assert "the data has changed from 96 samples" in a.output
    assert len(a.batches) == 240
    assert "Traceback" not in a.output


def test_each_training_of_a_shell_script_is_trained_and_none_follows_a_crash(machines):
    command = shell(loop(steps=6), loop(steps=8, crashes_at=3), loop(steps=10))
    a = machines.join(command, *ALONE, "--restarts", "0")
    assert machines.ends(a) != [0]
    assert "MemoryError: the evaluation does not fit" in a.output.splitlines()[-1]
    assert len(a.batches) == 6 + 4
    assert machines.ends(machines.join(loop(steps=8), on=a)) == [2]  # it would get the first one's model
    machines.one_result(machines.join(shell(loop(steps=6), loop(steps=8)), on=a))
    assert len(a.batches) == 6 + 4 + 8


def test_a_machine_that_has_finished_without_the_host_hands_the_model_over(machines):
    flags = "--set", "detection_s=2"
    with machines.slowly():
        host, other = machines.pair(loop(), *flags)
        machines.until_batches(host, 4)
        host.process.terminate()
        machines.ends(host)
    machines.one_result(other)
    assert "A MACHINE WAS MISSING" in other.output
    assert int(other.output.partition("only about ")[2].split()[0]) in range(49, 60)
    before = len(host.batches), (other.folder / "result.pt").stat().st_mtime_ns
    machines.one_result(*(machines.join(loop(), *flags, on=each) for each in (host, other)))
    assert (len(host.batches), (other.folder / "result.pt").stat().st_mtime_ns) == before


def test_an_orphan_saves_before_the_next_start_and_a_copied_folder_gets_its_own_rank(machines):
    with machines.slowly():
        a = machines.join(loop(), *ALONE)
        machines.until_batches(a, 4)
        (a.folder / "stuck").touch()
        machines.until(lambda: machines.status()[0]["stalled_s"])
        a.process.kill()
        a.process.wait()
        a.start(*DISTSGD, "join", machines.place, "--", *loop())
        machines.until_said(a, "an earlier start has left process")
        (a.folder / "stuck").unlink()
        machines.until_batches(a, 4)
        b = machines.add()
        (b.folder / ".distsgd/run-1/0").mkdir(parents=True)
        shutil.copy(a.folder / ".distsgd/run-1/0/seat.json", b.folder / ".distsgd/run-1/0")
        machines.until_batches(machines.join(loop(), on=b), 2)
    machines.one_result(a, b)
    assert (len(a.batches), "this is machine 1" in b.output) == (240, True)


def test_a_slow_machine_is_waited_for_and_both_learn_that_their_scripts_differ(machines):
    flags = "--machines", "2", "--set", "timeout_s=5"
    (edited := machines.folder / "edited.py").write_text((SCRIPTS / "handled.py").read_text() + "print('done')\n")
    downloading = ["sh", "-c", "until [ -e ../downloaded ]; do sleep 0.1; done; sleep 6"]
    b = machines.join(shell(downloading, [python_for("handled"), str(edited)]), *flags, PYTHONPATH=WITH_SCRIPTS)
    a = machines.join(loop(), *flags)
    machines.until_said(a, "whose script has not reached the training yet")
    (machines.folder / "downloaded").touch()
    machines.one_result(a, b)
    for each in (a, b):
        assert each.output.count("DIFFERS from this one: its script's checksum") == 1
        assert each.output.count("2 machines have met") == 1
        assert each.output.count("240    50%") == 2
        assert "worker" not in each.output
        assert "MISSING" not in each.output


def test_a_stop_under_torchrun_shows_no_failure(machines):
    with machines.slowly():
        a = machines.join(script("own_loop", launcher=TORCHRUN), *ALONE)
        machines.until_batches(a, 6)
        assert (machines.type_in("stop").returncode, machines.ends(a)) == (0, [0])
    assert "fail" not in a.output.replace(str(a.folder), "").lower()


SAVING_WITHOUT_PAUSES = """
import subprocess
from distsgd.own_loop.joined import loop
def save_and_measure(self, save=loop.JoinedLoop._save_alone):
    assert save(self)
    subprocess.run("du -sb .distsgd | cut -f1 >> sizes", shell=True)
loop.SAVES_APART = 0
loop.JoinedLoop._save_alone = save_and_measure
import handled
"""


def test_twelve_machines_train_and_their_folders_stay_level_over_200_checkpoints(machines):
    def sizes(machine):
        file = machine.folder / "sizes"
        return [int(each) for each in file.read_text().split()] if file.exists() else []

    command = [python_for("handled"), "-c", SAVING_WITHOUT_PAUSES, json.dumps({"steps": 10**6, "period": 1})]
    flags = "--machines", "12", "--save-every", "0.001", "--set", "detection_s=60"
    twelve = [machines.join(command, *flags, PYTHONPATH=WITH_SCRIPTS) for _ in range(12)]
    machines.until_batches(twelve[0], 2)
    machines.until(lambda: all(len(sizes(each)) > 200 for each in twelve))
    for each in twelve:
        later = sizes(each)[1:]  # the launcher writes its record beside the first
        assert max(later) < 1.05 * min(later)
    assert (machines.type_in("stop").returncode, machines.ends(*twelve)) == (0, [0] * 12)
    assert len({(saved_step(each), len(each.batches)) for each in twelve}) == 1
    assert all("12 machines have met" in each.output for each in twelve)
