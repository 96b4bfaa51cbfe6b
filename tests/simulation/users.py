"""Runs the real `distsgd join` and `distsgd stop` on simulated machines, whose user does what a seed chooses.

python tests/simulation/users.py 0 200       # prints each seed that breaks a rule of users_rules.py
python tests/simulation/users.py 17 --log    # replays one

In the end the user repairs everything and repeats the command. Then all machines must finish.
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

import torch
import users_script
from users_rules import RESTARTS, Rules
from users_script import RESULT, SOURCE, STEP_S, STEPS, Script
from virtual_machines import OUT, Machine, System
from virtual_network import Store

from distsgd.cli import stopping
from distsgd.cli.launcher import Launcher, Plan

TIMEOUT_S = 60
SLOW_START_S = 75
ATTEMPTS = 4  # of the user on each machine, once everything is repaired
LIMIT_S = 900
ALL = None  # machines


class Act(NamedTuple):
    """A call of a method of `User`, after a pause."""

    pause_s: float
    name: str
    machine: int | None = ALL
    argument: Any = None


class Story(NamedTuple):
    """What a user does. Beside the `machines`, there is a spare one."""

    acts: list[Act]
    seed: int = 0
    machines: int = 2
    script: Script = Script()

    @classmethod
    def of(cls, seed):
        draw = random.Random(seed)
        machines = draw.choice([1, 2, 2, 2, 3])
        script = Script(draw.choice(["local_sgd", "allreduce", "diloco"]), trainings=draw.choice([1, 1, 2]))
        flaws = [{"start_s": SLOW_START_S}, {"bug": "import"}, {"bug": "end"}, {"bug": draw.randrange(STEPS)}]
        acts = [Act(0, "edit", draw.choice([0, ALL]), draw.choice(flaws))] * (draw.random() < 0.3)
        acts.append(Act(0, "start"))
        for _ in range(draw.randint(1, 3)):
            acts += _episode(draw, machines)
        return cls(acts, seed, machines, script._replace(history=draw.choice([None, "before", "after", "outside"])))


def _episode(draw, machines):
    """Return a trouble, a way to end, and a way to go on. Each may be missing."""
    one = draw.randrange(machines)
    some = draw.choice([one, ALL])
    first, second = draw.choices(["SIGINT", "SIGTERM", "SIGHUP"], k=2)
    troubles = [[], [], [("fill_disk", some)], [("lose_place", 0, draw.uniform(2, 45))], [("copy_folder", one)]]
    ends = [
        [],
        [("stop", one)],
        [("stop", one)],
        [("retire", one)],
        [("signal", some, first)],
        [("signal", some, first), ("signal", some, second)],
        [("signal", some, draw.choice(["SIGKILL", "SIGQUIT"]))],
        [("signal", some, "SIGTERM"), ("terminate_script", some)],
        [("terminate_script", some)],
        [("cut_power", some)],
    ]
    changes = [[], [], [("make_room", ALL)], [("edit", some, {"lr": 0.2})], [("copy_folder", one)]]
    acts = [Act(draw.uniform(0, draw.choice([0.3, 1.2]) * STEPS * STEP_S), "wait", 0)]
    acts += [Act(draw.uniform(0, 2), *each) for each in draw.choice(troubles) + draw.choice(ends)]
    return acts + [Act(draw.uniform(0, 12), *each) for each in [*draw.choice(changes), ("start", ALL)]]


class User:
    """The person who acts out a story."""

    def __init__(self, story, folder):
        self.story = story
        self.system = System(story.seed, lambda: users_script.run(self.system, self.rules))
        clocks = self.system.stream("clocks")
        names = "ABCD"[: story.machines + 1]
        machines = [Machine(at, folder / name, clocks.choice([1e6, 1e6, 2e6])) for at, name in enumerate(names)]
        *self.machines, self.spare = machines
        self.desk = Machine(len(machines), folder / "desk", 0)
        self.desk.folder.mkdir()
        self.rules = Rules(self.system, machines, story.machines)
        self.system.on_end = self.rules.note_end
        for machine in machines:
            machine.folder.mkdir()
            (outside := folder / f"disk-{machine.number}").mkdir()
            (machine.folder / OUT).symlink_to(outside)
            story.script.write_to(machine)

    def run(self):
        with self.system.installed():
            user = self.system.execute("user", self.desk, self._act)
            self.system.run(lambda: user.is_dead, LIMIT_S)
        self.rules.require(user.code == 0, "4: a wait does not end")

    def wait(self, machine):
        pass

    def start(self, machine):
        command = [sys.executable, SOURCE]
        settings = {"timeout_s": TIMEOUT_S, "check": False}  # this user edits the script, and wants to continue
        plan = Plan(command, Path(".distsgd"), RESTARTS, self.story.machines, None, settings, False, 600, "grow")
        if not self.system.living("join", machine):
            self.system.execute("join", machine, lambda: Launcher(Store(self.system.network), plan).run())

    def stop(self, machine):
        self.system.execute("stop", machine, lambda: stopping.stop(Store(self.system.network), None))

    def retire(self, machine):
        self.system.execute("retire", machine, lambda: stopping.stop(Store(self.system.network), machine.number))

    def signal(self, machine, name):
        for join in self.system.living("join", machine):
            for script in self.system.living("script", machine):
                script.is_forced |= name == "SIGQUIT"
            self.system.send_signal(join, signal.Signals[name])

    def terminate_script(self, machine):
        """SLURM and systemd signal every process of a job."""
        for script in self.system.living("script", machine):
            self.system.send_signal(script, signal.SIGTERM)

    def kill_script(self, machine):
        """The kernel does that if the memory runs out."""
        for script in self.system.living("script", machine):
            script.is_forced = True
            self.system.end(script, -signal.SIGKILL)

    def wait_for_file(self, machine, pattern):
        while not any(machine.folder.glob(pattern)):
            self.system.sleep(0.5)

    def cut_power(self, machine):
        for program in (each for each in self.system.programs if each.machine is machine and not each.is_dead):
            program.is_forced = True
            self.system.end(program, -signal.SIGKILL, hangs_up=False)

    def copy_folder(self, machine):
        """Add the spare machine, as a clone of this one."""
        if self.spare not in self.machines:
            shutil.copytree(machine.folder, self.spare.folder, ignore=shutil.ignore_patterns(OUT), dirs_exist_ok=True)
            self.machines.append(self.spare)
            self.start(self.spare)

    def edit(self, machine, changes):
        Script.on(machine)._replace(**changes).write_to(machine)

    def fill_disk(self, machine):
        machine.is_full = True
        self.rules.were_full.add(machine)

    def make_room(self, machine):
        machine.is_full = False

    def lose_place(self, machine, seconds):
        self.system.network.refuses_until_s = self.system.time_s + seconds

    def _act(self):
        for pause_s, name, number, argument in self.story.acts:
            self.system.sleep(pause_s)
            for machine in self.machines if number is ALL else [self.machines[number]]:
                self.system.note(f"USER: {name} on {machine.folder.name} {argument or ''}")
                getattr(self, name)(machine, *[argument] * (argument is not None))
        self.system.sleep(10)
        self._finish()

    def _finish(self):
        self.system.note("USER: makes room, repairs the script, and repeats the command")
        starts = dict.fromkeys(self.machines, 0)
        for machine in self.machines:
            self.make_room(machine)
        while left := [each for each in self.machines if not (starts[each] and self._has_finished(each))]:
            repaired = self.story.script._replace(lr=self.rules.lr or self.story.script.lr)
            for program, script in self.rules.scripts.items():
                if not program.is_dead and script.lr != repaired.lr:
                    self.signal(program.machine, "SIGINT")
            for machine in (each for each in left if not self.system.living("join", each)):
                self.rules.require(starts[machine] < ATTEMPTS, "4: repeating the command does not finish the training")
                repaired.write_to(machine)
                self.start(machine)
                starts[machine] += 1
            self.system.sleep(20)

    def _has_finished(self, machine):
        *_, last = (each for each in self.system.programs if each.kind == "join" and each.machine is machine)
        return last.code == 0 and (machine.folder / RESULT).exists()


def play(story):
    """Return the first rule that is broken or None, and the log."""
    with tempfile.TemporaryDirectory() as folder:
        user = User(story, Path(folder).resolve())
        user.run()
    log = "\n".join([str(story), *user.system.log]).replace(folder, ".")
    return next(iter(user.system.errors), None), log


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("first", type=int)
    parser.add_argument("end", type=int, nargs="?", help="the seed after the last")
    parser.add_argument("--log", action="store_true")
    options = parser.parse_args()
    torch.set_num_threads(1)
    seeds = range(options.first, options.end or options.first + 1)
    broken = 0
    for seed in seeds:
        rule, log = play(Story.of(seed))
        if options.log:
            print(log)
        if rule:
            broken += 1
            print(f"seed {seed}: {rule}", flush=True)
    print(f"{broken} of {len(seeds)} seeds break a rule. They took {time.process_time():.0f} CPU seconds")
    raise SystemExit(bool(broken))


if __name__ == "__main__":
    main()
