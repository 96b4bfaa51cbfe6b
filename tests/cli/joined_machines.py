"""Machines for the tests of `distsgd join`: real commands on loopback, each in a folder of its own."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import torch
from environments import LIGHTNING, TRAINER, forked, python_with
from networks.reserved_port import reserved_port

SCRIPTS = Path(__file__).parent / "unchanged"
DISTSGD = sys.executable, "-m", "distsgd.cli"
TORCHRUN = "-m", "torch.distributed.run", "--nproc-per-node=2"
PATIENCE_S = 240
ENTERED = re.compile("--batch split: the script keeps|--batch grow: each machine adds")
NOTES = "batches", "noise.log", "groups"
VARIABLES = {"DISTSGD_SECRET": "0123456789abcdef" * 2, "OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1"}
VARIABLES |= {"CUDA_VISIBLE_DEVICES": "", "PYTHONUNBUFFERED": "1"}
if MIMALLOC := os.environ.get("TEST_MIMALLOC"):  # with this allocator, imports are faster
    VARIABLES |= {"LD_PRELOAD": MIMALLOC, "PYTHONMALLOC": "malloc", "MIMALLOC_LARGE_OS_PAGES": "1"}
PACKAGES = {  # the other scripts run with everything that is installed
    **dict.fromkeys(["handled", "own_loop", "own_sampler", "without_loader"], ()),
    **dict.fromkeys(["sentences_own_loop", "sentences_pytorch"], ()),
    **dict.fromkeys(["by_hand", "endless", "like_diffusers", "plain_epochs", "sentences_accelerate"], ("accelerate",)),
    **dict.fromkeys(["language_model", "sentences_trainer", "with_accelerate", "with_trainer"], TRAINER),
    **dict.fromkeys(["mixed_cards", "sentences_lightning", "with_lightning", "with_pytorch"], LIGHTNING),
    "trainer_on_gpus": TRAINER,
    "counts_on": ("accelerate",),
    "lightning_by_steps": LIGHTNING,
}


def python_for(name):
    return python_with(*PACKAGES[name]) if name in PACKAGES else sys.executable


def script(name, *arguments, launcher=(), is_ordinary=False):
    """Return its command. `launcher` holds the words between the interpreter and the script.

    An ordinary interpreter sees all packages, and finalizes all objects at its exit.
    """
    python = sys.executable if is_ordinary else python_for(name)
    return [python, *launcher, str(SCRIPTS / f"{name}.py"), *map(str, arguments)]


class Machine:
    """The scripts note each batch in `batches`, and take their steps slowly while the file `../slow` exists."""

    def __init__(self, folder, forks=False):
        self.folder, self.process = folder, None
        self.working_folder = folder
        self.forks = forks
        folder.mkdir()
        (folder / "output").touch()
        for name in NOTES:  # outside the working folder, so that an added machine writes them too
            (folder / name).symlink_to(folder.with_name(f"{folder.name}.{name}"))

    def start(self, *words, **variables):
        words = forked(words, os.environ | VARIABLES) if self.forks else words
        with (self.folder / "output").open("a") as output:
            options = {"cwd": self.working_folder, "env": os.environ | VARIABLES | variables}
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options)

    @property
    def output(self):
        return (self.folder / "output").read_text()

    @property
    def batches(self):
        file = self.folder / "batches"
        return [json.loads(line) for line in file.read_text().split("\n")[:-1]] if file.exists() else []

    @property
    def samples(self):
        return [sample for batch in self.batches for sample in batch]

    @property
    def result(self):
        return torch.load(self.folder / "result.pt")

    def _family(self):
        with contextlib.suppress(psutil.Error):
            return psutil.Process(self.process.pid).children(recursive=True)
        return []

    def signal_command(self, number=signal.SIGKILL):
        """The launcher lives on."""
        for each in self._family():
            with contextlib.suppress(psutil.Error):
                each.send_signal(number)

    def power_off(self):
        if self.process is not None and self.process.poll() is None:
            family = self._family()
            self.process.kill()
            for each in family:
                with contextlib.suppress(psutil.Error):
                    each.kill()
            self.process.wait()


class Machines(contextlib.ExitStack):
    def __init__(self, folder, forks=False):
        super().__init__()
        self.folder, self.all = folder, []
        self.forks = forks
        self.place = f"tcp://127.0.0.1:{reserved_port()}/run-1"

    def add(self):
        self.all.append(machine := Machine(self.folder / f"machine-{len(self.all)}", self.forks))
        self.callback(machine.power_off)
        return machine

    def join(self, command, *flags, on=None, **variables):
        """Return once the machine has its rank, so that the first one is rank 0 and runs the server.

        A run has a growing batch, unless a flag or another machine has split it.
        """
        if "--batch" not in flags and not any("--batch split:" in each.output for each in self.all):
            flags = *flags, "--batch", "grow"
        return self.enter("join", self.place, "--restarts", "1", *flags, "--", *command, on=on, **variables)

    def enter(self, *words, on=None, **variables):
        """Return once the machine has named its batch, which follows its rank, and which `join` looks for."""
        machine = on or self.add()
        before = len(ENTERED.findall(machine.output))
        machine.start(*DISTSGD, *words, **variables)
        self.until(lambda: len(ENTERED.findall(machine.output)) > before or machine.process.poll() is not None)
        return machine

    def pair(self, command, *flags, **variables):
        return [self.join(command, "--machines", "2", *flags, **variables) for _ in range(2)]

    def type_in(self, name, *words, **variables):
        options = {"env": os.environ | VARIABLES | variables, "cwd": self.folder, "timeout": PATIENCE_S}
        return subprocess.run([*DISTSGD, name, self.place, *words], capture_output=True, text=True, **options)

    def stop_at_once(self, machine):
        """Freeze its script until `distsgd stop` has asked, because that command may start slowly."""
        machine.signal_command(signal.SIGSTOP)
        (stop := self.add()).start(*DISTSGD, "stop", self.place)
        self.until(lambda: stop.output)
        machine.signal_command(signal.SIGCONT)
        assert self.ends(stop) == [0], self.outputs

    def status(self):
        return json.loads(self.type_in("status", "--format", "json").stdout)["machines"]

    @contextlib.contextmanager
    def slowly(self):
        (self.folder / "slow").touch()
        yield
        (self.folder / "slow").unlink()

    def until(self, holds):
        deadline_s = time.monotonic() + PATIENCE_S
        while not holds():
            is_hopeless = all(each.process and each.process.poll() is not None for each in self.all) and not holds()
            assert not is_hopeless and time.monotonic() < deadline_s, self.outputs  # noqa: PT018
            time.sleep(0.05)

    def until_batches(self, machine, more):
        goal = len(machine.batches) + more
        self.until(lambda: len(machine.batches) >= goal)

    def until_said(self, machine, text, times=1):
        self.until(lambda: machine.output.count(text) >= times)

    def ends(self, *machines):
        """Return their exit codes."""
        self.until(lambda: all(each.process.poll() is not None for each in machines))
        return [each.process.returncode for each in machines]

    def one_result(self, *machines):
        assert self.ends(*machines) == [0] * len(machines), self.outputs
        first, *others = (each.result for each in machines)
        for other in others:
            torch.testing.assert_close(other, first, rtol=0, atol=0, msg=lambda text: text + self.outputs)
        return first

    @property
    def outputs(self):
        return "".join(f"\n--- {each.folder.name}\n{each.output[-5000:]}" for each in self.all)
