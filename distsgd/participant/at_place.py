"""How a participant keeps in step with workers that meet at a place, and may fail and return."""

import signal
import sys
from collections.abc import Generator, Sequence, Sized
from functools import partial
from typing import Any, NoReturn

from torch import Tensor, nn

from distsgd.core.elastic.last_step import hears_offer, is_last
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.joined import SPLIT, noting_refusals
from distsgd.core.variables import variables
from distsgd.errors import ConfigError, LoopError
from distsgd.own_loop.auto.chooser import Chooser
from distsgd.own_loop.elastic import checks, meetings
from distsgd.own_loop.elastic.finding_copies import search
from distsgd.own_loop.elastic.flags import Flags
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.joined.loop import Calls, JoinedLoop
from distsgd.own_loop.mean_model.averaging import Copy, average_copies, tensors_of
from distsgd.own_loop.script.flat_model import local
from distsgd.own_loop.steps import plain_arithmetic
from distsgd.own_loop.storage import checkpoints
from distsgd.participant.average import Average
from distsgd.participant.plan import Plan, Stateful
from distsgd.participant.randomness import Randomness, own_generators
from distsgd.split_batch.led.orders import Orders
from distsgd.split_batch.options import StepOptions
from distsgd.split_batch.settings import Settings
from distsgd.split_batch.split import Split

END = "end"
NO_SAMPLER = (
    "has its own random numbers, but the data is NOT DIVIDED, so a fixed order gives all workers the same batches. "
    "Use optimizer.sampler(), unless your loop chooses its batches at random or by optimizer.rank"
)
GROWS = ". Without it, a step cannot be split either, so THE BATCH GROWS with each machine"


class AtPlace:
    """The `Company` of an elastic training, with or without `distsgd join`."""

    def __init__(self, loop: ElasticLoop, average: Average, saved: checkpoints.Subject) -> None:
        self.loop = loop
        self.average = average
        self.saved = saved
        self.stepper = loop.stepper
        self.worker = loop.worker
        self.local = loop.local
        self.side = loop.handover.side
        calls = Calls(partial(checkpoints.save, saved), partial(checkpoints.load, saved), average.block)
        self.joined = JoinedLoop(loop, loop.place.joined, calls) if loop.place.joined else None
        self._randomness = Randomness(self.worker.rank, self.stepper.flat.device, self.local)
        self._plan: Plan | None = None
        self._total = 0  # of the last `steps()`
        self._next_flags: Flags | None = None  # if the processes have agreed on them since the last step
        self._point = -1  # the last at which the scripts could have ended. There are two after each step
        self._wants_to_end = False
        self._is_overruled = False  # this added machine has wanted to end, and the owner has not
        self._had_company = False
        self._orders: Orders | None = None

    @property
    def _led(self) -> Orders | None:
        return self._orders if self._orders and self._orders.are_given else None

    @property
    def workers(self) -> int:
        return self.loop.workers

    @property
    def is_left_out(self) -> bool:
        return self.loop.transport is not None and not self.local.all(self.loop.transport.membership.is_member)

    @property
    def is_leaving(self) -> bool:
        return self.joined.is_leaving if self.joined else self.loop.notices.was_delivered

    @property
    def owner(self) -> int | None:
        return self.loop.ownership.rank if self.loop.ownership else None

    def note_replay(self) -> None:
        if self.loop.transport:
            membership = self.loop.transport.membership
            membership.activity.replayed += 1
            membership.report = membership.report | {"is_replaying": True}

    def adopt(self, plan: Plan) -> None:
        loop = self.loop
        self._plan = plan
        loop.settings |= {key: str(value) for key, value in plan.compared.items()}
        loop.notices.always_saves = True
        loop.meets_any = True
        if plan.own_data is not None:
            loop.use_own_data()
        self.stepper.shares.is_used = not loop.is_split
        self.side.watch(plan.variables)
        if self.joined:
            self.joined.on_stop = plan.on_stop
            self.joined.wish_to_save = plan.wish_to_save
            self.joined.reporter.note_output(str(plan.output or ""))
        if self.joined and plan.own_data is not None:
            self.joined.note_data(plan.own_data, None)

    def steps(self, total: int, shared: Sequence[Stateful]) -> Generator[int]:
        loop = self.loop
        self._total = total
        checks.check_shared(shared, [self.saved.optimizer, *self.stepper.inner.optimizers])
        self.side.watch_frozen()
        loop.share(shared)
        if self.joined and not self.worker.is_over:
            if not (loop.has_begun or loop.has_own_data or self.stepper.shares.is_used or loop.is_split or self._plan):
                loop.peer.say(NO_SAMPLER + GROWS * (self.joined.joined.batch == SPLIT))
            for name in () if loop.has_begun else own_generators(variables()):
                loop.peer.say(f"leaves the generator {name} as it is. With one seed, all workers get THE SAME NUMBERS")
            self.joined.begin(total)
            self.saved.total = total  # a load has reset it
        with loop.notices.holding(self._save_alone):
            while not self.worker.is_over and self._begin_step():
                yield self.worker.step

    def _begin_step(self) -> bool:
        """Obey signals and orders, join if need be, and let others in. Return whether a step follows."""
        loop = self.loop
        self.average.check_training("steps()")
        flags = self._next_flags or self._agree()
        self._next_flags = None
        if flags.signal:
            loop.notices.deliver(flags.signal, self._save_alone, self.stepper.close)
        if self.joined:
            self.joined.obey(flags)
        with plain_arithmetic(self.stepper.flat.device), self.stepper.watch:
            loop.enter(self._total, is_member=not flags.is_left_out)
            if self.worker.is_over or self.worker.step >= self._total:
                return False
            if flags.is_left_out:
                flags = self._agree()
            loop.begin_step(flags)
            if self.joined and self.joined.joined.batch == SPLIT and not loop.is_split and self.local.size == 1:
                self._spare_lone_machine()
        if self.joined:
            self.joined.before_step(flags)
        self.draw_alike(False)
        return True

    def _spare_lone_machine(self) -> None:
        """Until a machine is added, a batch that cannot be split keeps the script's own gradients too."""
        transport = self.loop.transport
        assert transport is not None
        self._had_company |= not transport.is_only_process
        is_spared = self.stepper.method.keeps_workers_equal and not self._had_company
        self.stepper.reduction.stay_inside(is_spared)
        transport.has_synchronized |= is_spared

    def _agree(self, point: int | None = None) -> Flags:
        """This is a step's one collective for flags. At a `point`, it also tells whether all scripts end there."""
        if self.loop.transport is None:
            return Flags(is_left_out=True)
        membership = self.loop.transport.membership
        with self.stepper.watch:
            flags = self.loop.flags()
            if self.local.rank == 0 and point is not None:
                flags = flags._replace(must_end=is_last(membership, END, point, self._wants_to_end))
            if self.local.rank == 0 and self.joined:
                all_stop = self._led.must_stop if self._led else None
                flags = self.joined.with_wishes(flags, self.worker.step < self._total, all_stop)
            return Flags(*self.local.largest(*flags))

    def _save_alone(self, *arguments: Any) -> bool:
        if self.joined:
            return self.joined.save_to_leave()
        with self.loop.alone():
            checkpoints.save(self.saved, *arguments)
        return True

    def check_step(self, has_scaler: bool) -> None:
        self._next_flags = None
        checks.check_step(self.loop, has_scaler)

    def check_loading(self) -> None:
        if self.loop.has_begun:
            raise LoopError("load_state_dict() would override the state of the living workers; call it before steps()")

    def note_sampler(self, sampler: object, data: Sized | int, is_first: bool) -> None:
        if self.loop.has_begun and is_first:
            raise LoopError("sampler() was called after this worker has joined the others; call it before steps()")
        if not (self.loop.has_begun or self.loop.has_own_data):
            self.loop.settings["data"] = f"{sampler}"
        if self.joined:
            self.joined.note_data(sampler, data)

    def split(self, terms: StepOptions, settings: Settings, chooser: Chooser | None) -> Split:
        report = self.joined.reporter.note_split if self.joined else lambda **_: None
        split = Split(self.loop, terms, settings, chooser, report)
        self._orders = split.orders
        return split

    def note_loss(self, loss: Tensor | None) -> None:
        if self.joined:
            self.joined.progress.loss = loss

    def draw_alike(self, is_alike: bool) -> None:
        if not (self.joined or self._plan):  # such a script knows its rank, and seeds as it likes
            return
        if self.loop.is_split and not self.worker.is_over:  # it has its own way
            return
        if not is_alike:
            self._randomness.separate(self.worker.step)
        elif self.workers > 1 or self.worker.rank > 0:
            self._randomness.unite(self.worker.step)

    def gather(self, value: Any) -> dict[int, Any]:
        with self.loop.meeting(may_be_alone=True, purpose=meetings.Purpose.GATHER), self.stepper.watch:
            if not isinstance(peers := self.worker.peers, PresentPeers):
                return {self.worker.rank: value}
            stride = self.local.stride
            return {rank // stride: each for rank, each in peers.gather(value).items() if rank % stride == 0}

    def request_stop(self, is_wanted: bool, may_end: bool) -> bool:
        if is_wanted and self.loop.notices.was_delivered:  # a signal concerns only this machine
            sys.exit(128 + signal.SIGTERM)
        if self.loop.transport is None or self.stepper.is_closed:
            self._wants_to_end |= is_wanted
            return self._wants_to_end
        self._wants_to_end |= is_wanted and not self.loop.is_added
        if not may_end:
            return False
        if self._led:
            return self._led.of_first(END, bool(self.local.largest(self._wants_to_end)[0]))
        if is_wanted and self.loop.is_added and self.local.rank == 0 and not self._is_overruled:
            self._is_overruled = not hears_offer(self.loop.transport.membership, END)
        step = self.worker.step
        self._point = 2 * step + (self._point // 2 == step)
        flags = self._agree(self._point)
        self._next_flags = flags if self.local.size > 1 else None  # one process looks again for free
        return bool(flags.must_end)

    def finish(self, copies: Sequence[Copy]) -> None:
        stepper = self.stepper
        tensors = tensors_of(copies, stepper.flat)
        if self.joined and self._plan is None and not stepper.is_closed:
            self._name_other_copies(tensors)
        with self.loop.notices.postponing():
            with plain_arithmetic(stepper.flat.device), stepper.watch:
                if not self.worker.is_over:
                    sent_away = self._announce_end()
                    average_copies(stepper, [tensors])
                    self.side.average()
                    self.loop.finish([*map(local, tensors)], sent_away)
                self._take_final_copies(tensors)
            self.side.name_what_is_lost()
            self.side.forget()
            stepper.close()
            self.report_end()

    def _name_other_copies(self, given: Sequence[Tensor]) -> None:
        for path, found in search(variables(), self.stepper.flat).items():
            if found.is_copy and found.is_average and {*given}.isdisjoint(found.tensors):
                self.loop.peer.say(
                    f"DOES NOT AVERAGE {path}. If it is a moving average, pass it to steps() and finish()"
                )

    def _announce_end(self) -> list[int]:
        """Return the workers that would have trained on. After a signal, only this one's script may want to end."""
        loop = self.loop
        if loop.transport is None:
            return []
        meetings.announce_end(loop.transport.membership, self.worker.step)
        may_be_first = self._plan is not None or self.worker.step < self._total
        if not (may_be_first and loop.takes_part) or self.is_leaving:
            return []
        if self._led and not self._led.end():
            self._leave_early()
        if loop.ownership and loop.is_added:
            if not (self._led or meetings.ends_too(loop.transport.membership, loop.ownership.rank, self.worker.step)):
                self._leave_early()
            if self.local.of_first(loop.ownership.rank in loop.transport.membership.view.members):
                return []
        return meetings.end_for_all(loop.transport.membership, self.worker.step)

    def _leave_early(self) -> NoReturn:
        self.loop.withdraw("has ended its script early")
        self.stepper.close(drain=False)
        problem = f"has ended at step {self.worker.step} on this added machine, but the first machine trains on"
        with noting_refusals():
            raise ConfigError("the script", ..., problem, "give all machines the same script, and repeat the command")

    def _take_final_copies(self, tensors: Sequence[Tensor]) -> None:
        """A worker that has missed the end gets the others' moving averages with their model."""
        if (values := self.loop.final_copies) is None:
            return
        self.loop.final_copies = None
        if [local(each).shape for each in tensors] != [each.shape for each in values]:
            self.loop.peer.say("has the final model, but its copies, such as a moving average, are OUT OF DATE")
            return
        for tensor, value in zip(tensors, values, strict=True):
            local(tensor).copy_(value)
        for each in self.loop.shared if self._plan is None else ():
            if isinstance(each, nn.Module) and not {*tensors_of([each], self.stepper.flat)} <= {*tensors}:
                self.loop.peer.say(
                    f"has missed the end, so its {type(each).__name__} is OUT OF DATE; pass it to finish()"
                )

    def report_end(self) -> None:
        if self.joined:
            self.joined.finish()
