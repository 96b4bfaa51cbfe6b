"""What `distsgd join` promises, judged by what a user sees: files, exit codes, the screen, and the script's values.

1. No process gives up state before it is on a disk.
2. Exit codes and messages tell the truth.
3. A training knows what it is.
4. A restart can only help.
5. A rank belongs to one living machine, and a living machine is waited for.
"""

import json
from collections import Counter, defaultdict
from typing import NamedTuple

from scenarios import PERIOD
from users_script import RESULT, STEPS, target_of

RESTARTS = 2
EARLY = 9  # steps, after which there must be a checkpoint


class Step(NamedTuple):
    """A step that a script has completed."""

    training: int
    count: int
    time_s: float


class Rules:
    """An observer of all machines. A broken rule becomes an error of the system, which ends the simulation."""

    def __init__(self, system, machines, planned):
        self.system = system
        self.machines = machines
        self.planned = planned  # --machines
        self.were_full = set()  # machines
        self.lr = None  # of the last step
        self.scripts = {}  # by program, as is the next
        self._steps = defaultdict(list)
        self._models = {}  # by training
        self._results = {}  # by machine: the program that has written it, and its number of losses
        self._histories = Counter()  # by file: the most losses that it has had
        self._holders = {}  # by rank: the program that has taken the last step

    def require(self, holds, rule):
        if not holds:
            self.system.errors.append(rule)

    def note_start(self, script):
        program = self.system.current
        earlier = [each for each in self.scripts if each.parent is program.parent and each.code == 1]
        bugs = [self.scripts[each].bug for each in earlier if each.is_forced]
        self.require(bugs.count(script.bug) <= RESTARTS, "4: the same crash is repeated beyond --restarts")
        is_hopeless = earlier and all(self.scripts[each].bug == "import" for each in self._children(program.parent))
        self.require(not is_hopeless, "4: a script that cannot start is tried again")
        self.scripts[program] = script

    def note_step(self, training, count, rank, lr):
        program = self.system.current
        steps = self._steps[program]
        self.require(lr == self.scripts[program].lr, "3: the script's learning rate is ignored")
        self.require(not steps or self._holders[rank] is program, "5: two machines train with one rank")
        steps.append(Step(training, count, self.system.time_s))
        self._holders[rank] = program
        self.lr = lr
        if sum(each.training == training for each in steps) == EARLY and program.machine not in self.were_full:
            self.require(_saved_on(program.machine, training), "1: the first checkpoint comes late")

    def note_model(self, training, weight):
        machine = self.system.current.machine
        self.require(weight * target_of(training) > 0, "3: a training has got the model of another")
        self.require(self._models.setdefault(training, weight) == weight, "2: machines finish with different models")
        is_kept = _has_final(machine, training) or (machine in self.were_full and self._saved(training) == STEPS)
        self.require(is_kept, "1: a finished machine does not keep the final model")

    def note_result(self, result):
        """A user may run an edited script again, or one whose launcher has not seen it succeed."""
        program = self.system.current
        writer, length = self._results.get(program.machine, (program, 0))
        is_repeated = writer.parent.code == 0 and self.scripts[writer] == self.scripts[program]
        if is_repeated or writer.parent is program.parent:
            self.require(len(result["losses"]) >= length, "4: a result is overwritten with less")
        self._results[program.machine] = program, len(result["losses"])

    def note_history(self, file, length):
        """Whoever starts the script again, the longest history stays, at least as a copy."""
        copies = self.system.current.machine.folder.glob(f".distsgd/*/*/results/**/{file.name}")
        kept = max([length, *(len(json.loads(each.read_text())) for each in copies)])
        self.require(kept >= self._histories[file.absolute()], "4: a result is overwritten without a copy")
        self._histories[file.absolute()] = kept

    def note_end(self, program):
        if check := {"script": self._check_script, "join": self._check_join, "stop": self._check_stop}.get(
            program.kind
        ):
            check(program)

    def _check_script(self, script):
        self.require(script.is_forced or self._is_saved(script), "1: a script has given up steps that are on no disk")
        writer, _ = self._results.get(script.machine, (None, 0))
        self.require(script.code != 0 or writer is script, "2: an unfinished script exits with 0")
        if "machines have come" in script.screen:
            slow = [each for each in self.system.living("script") if each.begun_s < self.system.time_s - 10]
            loading = [each for each in slow if each.begun_s + self.scripts[each].start_s > self.system.time_s]
            self.require(all(each.parent.is_dead for each in loading), "5: a machine that downloads is not waited for")

    def _check_join(self, join):
        last = self._children(join)[-1:]
        was_reachable = self.system.network.refuses_until_s < join.begun_s
        self.require(
            "taken this one's rank" not in join.screen or not was_reachable, "5: a living machine has lost its rank"
        )
        if join.code != 0:
            self.require(join.code < 0 or join.screen, "2: join fails without a word")
        elif "this machine has stopped" in join.screen or "this machine has retired" in join.screen:
            self.require(
                any(each.kind in ("stop", "retire") for each in self.system.programs), "2: join reports a stop unasked"
            )
            self.require(all(map(self._is_saved, last)), "2: join exits with 0, but its last steps are lost")
        else:
            has_succeeded = (join.machine.folder / RESULT).exists() and all(each.code == 0 for each in last)
            self.require(has_succeeded, "2: join exits with 0 without a result")
            has_lacked = any(map(self._has_lacked, self._children(join)))
            self.require("MISSING" in join.screen or not has_lacked, "2: a run does not say that it lacked a machine")

    def _check_stop(self, stop):
        if stop.code == 0:
            asked = [each for each, steps in self._steps.items() if steps and steps[0].time_s < stop.begun_s]
            running = [each for each in asked if not each.is_dead and not each.parent.is_dead]
            self.require(not running, "2: stop exits with 0 while a machine trains")

    def _children(self, join):
        return [each for each in self.scripts if each.parent is join]

    def _has_lacked(self, script):
        """Return whether too few machines took its steps of the last training. It may take a round to notice that."""
        takers = Counter(step[:2] for steps in self._steps.values() for step in steps)
        own = [step[:2] for step in self._steps[script] if step.training == self.scripts[script].trainings - 1]
        return sum(takers[each] < self.planned for each in own) > PERIOD

    def _is_saved(self, script):
        return all(self._saved(last.training) >= last.count for last in self._steps[script][-1:])

    def _saved(self, training):
        """Return the newest step on any disk, including that of the meeting place."""
        if f"training-{training}/final" in self.system.network.values:
            return STEPS
        return max(_saved_on(machine, training) for machine in self.machines)


def _has_final(machine, training):
    return any(machine.folder.glob(f".distsgd/*/*/final/training-{training}/final.pt"))


def _saved_on(machine, training):
    files = machine.folder.glob(f".distsgd/*/*/checkpoint/training-{training}/[0-9]*.pt")
    newest = max((int(file.name.partition(".")[0]) for file in files), default=0)
    return STEPS if _has_final(machine, training) else newest
