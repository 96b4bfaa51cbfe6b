"""How machines agree to start a run. The first one decides, or a machine follows those that train already."""

import contextlib
import json
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from distsgd.core.elastic.rendezvous import Rendezvous, is_fresh
from distsgd.core.environment import env
from distsgd.core.meeting.client import Client
from distsgd.core.network import tls
from distsgd.core.network.streams import reason
from distsgd.errors import as_typed
from distsgd.runner import version
from distsgd.runner.errors import RunFailedError
from distsgd.runner.launchers import rendezvous
from distsgd.runner.launchers.ports import PortTest
from distsgd.runner.launchers.rendezvous import named
from distsgd.runner.launchers.roll_call import POLL_S, SILENT_BEATS, Machine, RollCall
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.meeting import apart, is_bare
from distsgd.runner.settings.identity import active_groups, scoped
from distsgd.runner.settings.schema import Config

SHARING_S = 60.0  # so long may the others take to show that they share node 0's folder
COMMIT = "the commit of distsgd"
NAMES = {"code": "the fingerprint of your code", "data_fingerprint": "the fingerprint of the data"}
NAMES |= {"graph_fingerprint": "the fingerprint of the graph", "split_fingerprint": "the fingerprint of the split"}
NAMES |= {"input_fingerprint": "the fingerprint of what your code reads", "measured_with": "what decides the times"}
MOST_DIFFERENCES = 8


class Start(NamedTuple):
    attempt: str = ""  # the ticket of the machine that decided
    tickets: Sequence[str] = ()
    step: int = 0
    is_shared: bool = False  # all machines work in node 0's folder
    uses_torch: bool = False
    port: int = 0  # of torch's store
    is_over: bool = False  # the others have ended this run


def compared(config: Config) -> Row:
    """Return what must be the same on all machines. Paths are not among it."""
    values: Row = {COMMIT: version.commit()[0]} | {group: config.choices.get(group) for group in active_groups(config)}
    values["failures.collective"] = config.failures["collective"]
    if config.is_elastic:
        values["failures.detection_s"] = config.detection_s
    else:
        values["checkpoint_every"] = config.checkpoint_every
    for section, found in scoped(config).items():
        group = section.partition("/")[0]
        values |= {f"{group}.{key}" if group else NAMES.get(key, key): value for key, value in found.items()}
    return dict(json.loads(json.dumps(values)))


def differences(own: Mapping[str, Any], other: Mapping[str, Any]) -> str:
    """Name the values that differ, but not those inside a group whose option differs."""
    keys = [key for key in {**own, **other} if own.get(key) != other.get(key)]
    keys = [key for key in keys if "." not in key or key.partition(".")[0] not in keys]
    keys = [key for key in keys if key != COMMIT or (own.get(key) and other.get(key))]
    lines = [f"{key} is {as_typed(own.get(key))} here and {as_typed(other.get(key))} there" for key in keys]
    return "; ".join(lines[:MOST_DIFFERENCES])


class Gate:
    """One machine's wait for one run. `shared` is where node 0's folder would be, if this machine could see it."""

    def __init__(self, roll: RollCall, config: Config, shared: Path) -> None:
        self.roll, self.config, self.shared = roll, config, shared
        self._begun_s, self._said, self._unfit = env.now(), set[str](), dict[int, str]()
        self._missing: list[int] = []
        self._ports: PortTest | None = None
        may_use_torch = is_bare(config) and not config.is_elastic and (config.asynchronous or not tls.has_secret())
        if may_use_torch and isinstance(roll.store, Client):
            self._ports = PortTest(roll.own.ticket, roll.store.address, roll.node)
            roll.tell(port=self._ports.announced)

    def wait(self, checkpoints: Callable[[], list[int]], has_result: Callable[[], bool]) -> Start:
        """Both functions may ask the meeting place. Raise `RunFailedError` after launcher.timeout_s."""
        roll, steps = self.roll, None
        self._report({})
        roll.tell(is_ready=True)  # node 0's ticket is in its folder now, so the others answer there before they follow
        while True:
            present = self._present()
            if start := self._in_shared_folder():
                return start
            if roll.refusal:
                raise RunFailedError(roll.refusal)
            with contextlib.suppress(OSError):
                if roll.reached_for_s > 0:
                    roll.tell(checkpoints=(steps := checkpoints() if steps is None else steps))
                    if start := self._joined(present) or self._ended(present, has_result) or self._decided(present):
                        return start
            self._report(present)
            env.sleep(max(POLL_S / 2, roll.store.poll_s))

    def close(self) -> None:
        if self._ports:
            self._ports.close()
        if self.roll.node == 0:
            rendezvous.forget_answers(self.shared, range(1, self.config.nodes))

    def _in_shared_folder(self) -> Start | None:
        """Workers that survive failures meet in a shared folder if they can, because it outlives node 0."""
        if not is_bare(self.config):
            return None
        with contextlib.suppress(OSError):
            if self.roll.node:
                rendezvous.answer(self.shared, self.roll.node)
            if not self.config.is_elastic:
                return None
            if self.roll.node == 0 and self._share(range(1, self.config.nodes)):
                return Start(is_shared=True)
            records = map(Rendezvous(self.shared).record, range(self.config.workers))
            if any(map(is_fresh, records)) and not apart(self.shared) and RunFolder(self.shared).status() != "finished":
                return Start(is_shared=True)
        return None

    def _share(self, nodes: Sequence[int]) -> bool:
        """A run that has checkpoints in separate folders goes on there."""
        is_begun = apart(self.shared) and not self.config.rerun
        is_possible = is_bare(self.config) and not is_begun and bool(nodes)
        return is_possible and not rendezvous.unanswered(self.shared, nodes, self.roll.own.ticket)

    def _present(self) -> dict[int, Machine]:
        """Return the living machines that are at this run. Give way to node 0 or a training with other settings."""
        own, present = self.roll.own, {}
        for node, other in self.roll.heard().items():
            is_same = other.run == own.run
            if not is_same and (own.run in (*other.earlier, *other.later) or other.run in (*own.earlier, *own.later)):
                if other.stage == "training" and not other.has_left:  # at another run of the sweep
                    self._begun_s = env.now()
                continue
            problem = differences(own.compared, other.compared) or ("" if is_same else f"its run is {other.run}")
            if not problem and not other.has_left and node < self.config.nodes:
                present[node] = other
                self._unfit.pop(node, None)
            elif problem and other.stage in ("waiting", "training"):
                self._unfit[node] = f"node {node} differs from this machine: {problem}"
                if not other.has_left and (node == 0 or other.stage == "training"):
                    raise RunFailedError(f"{self._unfit[node]}. All machines need the same settings, code and data")
                self._say(self._unfit[node])
        return present

    def _joined(self, present: dict[int, Machine]) -> Start | None:
        for node, other in present.items():
            start = Start(**other.start or {})
            is_invited = self.roll.own.ticket in start.tickets
            if is_invited and other.error and not self.config.is_elastic:
                raise RunFailedError(f"node {node} has failed: {other.error}")
            if other.stage == "training" and (is_invited or self.config.is_elastic):
                return start
        return None

    def _ended(self, present: dict[int, Machine], has_result: Callable[[], bool]) -> Start | None:
        roll, living = self.roll, self.roll.living()
        if len(living) < self.config.nodes - 1 and roll.reached_for_s < 3 * roll.beat_s:
            return None
        is_late = any(roll.own.run in each.earlier and 0 in (node, roll.node) for node, each in living.items())
        is_new = not self.config.rerun or any(each.stage == "ended" for each in present.values())
        return Start(is_over=True) if is_late or (is_new and has_result()) else None

    def _decided(self, present: dict[int, Machine]) -> Start | None:
        roll, config = self.roll, self.config
        waiting = {node: each for node, each in present.items() if each.stage == "waiting" and each.is_ready}
        waiting[roll.node] = roll.own
        roll.tell(follows=waiting[min(waiting)].ticket)
        if self._ports:
            for node, other in waiting.items():
                if other.port and node != roll.node:
                    self._ports.begin(other.ticket, other.port)
            roll.tell(reaches=self._ports.reaches.copy())
        if any(each.follows != roll.own.ticket for each in waiting.values()) or (roll.node and 0 in roll.living()):
            return None
        start = Start(roll.own.ticket, [each.ticket for each in waiting.values()])
        steps, is_shared = [{0, *each.checkpoints} for each in waiting.values()], self._share([*{*waiting} - {0}])
        if config.is_elastic:
            patience_s = min(
                SHARING_S if is_bare(config) else SILENT_BEATS * roll.beat_s, config.launcher.timeout_s / 2
            )
            if len(waiting) < config.nodes and min(env.now() - self._begun_s, roll.reached_for_s) < patience_s:
                return None
            return start._replace(step=max(map(max, steps)), is_shared=is_shared)
        if len(waiting) < config.nodes or (uses_torch := self._can_use_torch(waiting)) is None:
            return None
        step, newest = max(set.intersection(*steps)), max(map(max, steps))
        if step < newest and not (is_shared and uses_torch):
            lacking = sorted(node for node, each in waiting.items() if newest not in each.checkpoints)
            self._say(f"the checkpoint of step {newest} is missing on {named(lacking)}, so all begin at step {step}")
        return start._replace(step=step, is_shared=is_shared and uses_torch, uses_torch=uses_torch)

    def _can_use_torch(self, machines: dict[int, Machine]) -> bool | None:
        """Return whether all ports are open between the machines, or None while they are being tried."""
        if not all(each.port for each in machines.values()):
            return False
        found = {(a, b): machines[a].reaches.get(machines[b].ticket) for a in machines for b in machines if a != b}
        if closed := [pair for pair, reaches in found.items() if reaches is False]:
            problem = "node {} cannot reach a free port of node {}, as gloo and NCCL need".format(*closed[0])
            if self.config.asynchronous:
                self.roll.tell(start=Start(tickets=[each.ticket for each in machines.values()])._asdict())
                raise RunFailedError(f"{problem}. Open all ports between them, use a VPN, or use a synchronous method")
            self._say(f"{problem}, so the workers use distsgd's own connections")
            return False
        return None if None in found.values() else True

    def _report(self, present: dict[int, Machine]) -> None:
        roll, limit_s, waited_s = self.roll, self.config.launcher.timeout_s, env.now() - self._begun_s
        ready = {roll.node, *(node for node, each in present.items() if each.stage == "waiting")}
        missing = [node for node in range(self.config.nodes) if node not in ready]
        missing = [0] if 0 in missing else missing
        place = f"{self.config.launcher.rendezvous}{f' ({reason(problem)})' if (problem := roll.problem) else ''}"
        rank = f"launcher.node_rank={missing[0]}" if len(missing) == 1 else "each machine's own launcher.node_rank"
        advice = f"Type the same command there, with {rank}"
        if problem and isinstance(roll.store, Client):
            advice = f"{advice}, and open that port" if roll.node else "Choose a port that is free on this machine"
        if waited_s > limit_s:
            why = ". ".join(self._unfit.values()) or advice
            who = named(missing) if missing else "the nodes"
            raise RunFailedError(f"{who} did not join at {place} within launcher.timeout_s={limit_s}. {why}")
        if missing and waited_s > roll.beat_s:
            self._say(f"waiting for {named(missing)} at {place}. {advice}")
        if missing and missing != self._missing and roll.node == 0:
            RunFolder(self.shared).write_state("queued", f"waiting for {named(missing)}", attempt=roll.own.ticket)
        self._missing = missing

    def _say(self, text: str) -> None:
        """Print a line once."""
        if text not in self._said:
            self._said.add(text)
            self.roll.say(text)
