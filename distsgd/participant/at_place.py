"""How a participant keeps in step with workers that meet at a place, and may fail and return."""

import signal
import sys
from collections.abc import Generator, Sequence, Sized
from typing import Any, NoReturn

from torch import Tensor, nn
from torch.optim import Optimizer

from distsgd.core.elastic.last_step import hears_offer, is_last
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.joined import SPLIT, joined, noting_refusals
from distsgd.core.variables import variables
from distsgd.errors import ConfigError, LoopError, require
from distsgd.own_loop.auto.chooser import Chooser
from distsgd.own_loop.data.sampler import SharedSampler
from distsgd.own_loop.elastic import checks, meetings
from distsgd.own_loop.elastic.finding_copies import search
from distsgd.own_loop.elastic.flags import Flags
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.elastic.side_state import SideState
from distsgd.own_loop.joined.loop import JoinedLoop
from distsgd.own_loop.mean_model.averaging import Copy, average_copies, tensors_of
from distsgd.own_loop.script.flat_model import local
from distsgd.own_loop.steps import plain_arithmetic
from distsgd.own_loop.storage import checkpoints
from distsgd.participant.participant import Participant
from distsgd.participant.plan import Phase, Plan, Stateful, Turn
from distsgd.participant.randomness import Randomness, own_generators
from distsgd.split_batch.led.orders import Orders
from distsgd.split_batch.options import StepOptions
from distsgd.split_batch.sampler import SplitSampling, terms_of
from distsgd.split_batch.settings import Settings
from distsgd.split_batch.shape import Shape, agreed_shape
from distsgd.split_batch.split import Split

END = "end"
NO_SAMPLER = (
    "has its own random numbers, but the data is NOT DIVIDED, so a fixed order gives all workers the same batches. "
    "Use optimizer.sampler(), unless your loop chooses its batches at random or by optimizer.rank"
)
GROWS = ". Without it, a step cannot be split either, so THE BATCH GROWS with each machine"


class AtPlace(Participant):
    """A participant in an elastic training, with or without `distsgd join`."""

    def __init__(self, optimizer: Optimizer, loop: ElasticLoop, chooser: Chooser | None) -> None:
        super().__init__(optimizer, loop.stepper, chooser, loop)
        self._loop = loop
        self._side: SideState = loop.handover.side
        self._joined = JoinedLoop(loop, loop.place.joined, self._saved) if loop.place.joined else None
        self._randomness = Randomness(self.rank, self._stepper.flat.device, self._local)
        self._has_adapter = False
        self._loss: Tensor | None = None  # of the step that has begun
        self._is_dealt = False  # that step, under a split batch
        self._total = 0  # of the last `steps()`
        self._next_flags: Flags | None = None  # if the processes have agreed on them since the last step
        self._point = -1  # the last at which the scripts could have ended. There are two after each step
        self._wants_to_end = False
        self._is_overruled = False  # this added machine has wanted to end, and the owner has not
        self._had_company = False

    @property
    def _led(self) -> Orders | None:
        orders = self._split.orders if self._split else None
        return orders if orders and orders.are_given else None

    @property
    def is_left_out(self) -> bool:
        return self._loop.transport is not None and not self._local.all(self._loop.transport.membership.is_member)

    @property
    def is_leaving(self) -> bool:
        return self._joined.is_leaving if self._joined else self._loop.notices.was_delivered

    @property
    def owner(self) -> int | None:
        return self._loop.ownership.rank if self._loop.ownership else None

    def note_replay(self) -> None:
        if self._loop.transport:
            membership = self._loop.transport.membership
            membership.activity.replayed += 1
            membership.report = membership.report | {"is_replaying": True}

    def begin(self, plan: Plan) -> None:
        loop = self._loop
        self._plan = plan
        self._has_adapter = True
        loop.settings |= {key: str(value) for key, value in plan.compared.items()}
        loop.notices.always_saves = True
        loop.meets_any = True
        if plan.own_data is not None:
            loop.use_own_data()
        self.shares.is_used = not loop.is_split
        self._side.watch(plan.variables)
        if self._joined:
            self._joined.on_stop = plan.on_stop
            self._joined.wish_to_save = plan.wish_to_save
            self._joined.reporter.note_output(str(plan.output or ""))
        if self._joined and plan.own_data is not None:
            self._joined.note_data(plan.own_data, None)

    def begin_step(self) -> Turn:
        if (split := self._split) is None:
            return super().begin_step()
        self.hide_average()
        while not (self._is_dealt and self.phase is Phase.COMPUTING):
            self._is_dealt = False
            if split.has_left and not self.is_over and split.needs_trial():
                return Turn.TRIAL
            if (turn := self._enter_step()) is not Turn.COMPUTE:
                return turn
            if split.needs_trial():
                return Turn.TRIAL
            self._is_dealt = split.begin_step()
            self._begun = self._begun if self._is_dealt else None
        return Turn.COMPUTE

    def _enter_step(self) -> Turn:
        if self._joined and self.phase in (Phase.WAITING, Phase.BETWEEN_STEPS):
            self._joined.progress.loss, self._loss = self._loss, None
        return super()._enter_step()

    def _begun_steps(self, total: int, shared: Sequence[Stateful]) -> Generator[int]:
        loop = self._loop
        self._total = total
        checks.check_shared(shared, [self._saved.optimizer, *self._stepper.inner.optimizers])
        self._side.watch_frozen()
        loop.share(shared)
        if self._joined and not self._worker.is_over:
            if not (loop.has_begun or loop.has_own_data or self.shares.is_used or loop.is_split or self._has_adapter):
                loop.peer.say(NO_SAMPLER + GROWS * (self._joined.joined.batch == SPLIT))
            for name in () if loop.has_begun else own_generators(variables()):
                loop.peer.say(f"leaves the generator {name} as it is. With one seed, all workers get THE SAME NUMBERS")
            self._joined.begin(total)
            self._saved.total = total  # a load has reset it
        with loop.notices.holding(self._save_alone):
            while not self._worker.is_over and self._meet_for_step():
                yield self._worker.step

    def _meet_for_step(self) -> bool:
        """Obey signals and orders, join if need be, and let others in. Return whether a step follows."""
        loop = self._loop
        self._average.check_training("steps()")
        flags = self._next_flags or self._agree()
        self._next_flags = None
        if flags.signal:
            loop.notices.deliver(flags.signal, self._save_alone, self._stepper.close)
        if self._joined:
            self._joined.obey(flags)
        with plain_arithmetic(self._stepper.flat.device), self._stepper.watch:
            loop.enter(self._total, is_member=not flags.is_left_out)
            if self._worker.is_over or self._worker.step >= self._total:
                return False
            if flags.is_left_out:
                flags = self._agree()
            loop.begin_step(flags)
            if self._joined and self._joined.joined.batch == SPLIT and not loop.is_split and self._local.size == 1:
                self._spare_lone_machine()
        if self._joined:
            self._joined.before_step(flags)
        self.draw_alike(False)
        return True

    def _spare_lone_machine(self) -> None:
        """Until a machine is added, a batch that cannot be split keeps the script's own gradients too."""
        transport = self._loop.transport
        assert transport is not None
        self._had_company |= not transport.is_only_process
        is_spared = self._stepper.method.keeps_workers_equal and not self._had_company
        self._stepper.reduction.stay_inside(is_spared)
        transport.has_synchronized |= is_spared

    def _agree(self, point: int | None = None) -> Flags:
        """This is a step's one collective for flags. At a `point`, it also tells whether all scripts end there."""
        if self._loop.transport is None:
            return Flags(is_left_out=True)
        membership = self._loop.transport.membership
        with self._stepper.watch:
            flags = self._loop.flags()
            if self._local.rank == 0 and point is not None:
                flags = flags._replace(must_end=is_last(membership, END, point, self._wants_to_end))
            if self._local.rank == 0 and self._joined:
                all_stop = self._led.must_stop if self._led else None
                flags = self._joined.with_wishes(flags, self._worker.step < self._total, all_stop)
            return Flags(*self._local.largest(*flags))

    def _save_alone(self, *arguments: Any) -> bool:
        if self._joined:
            return self._joined.save_to_leave()
        with self._loop.alone():
            checkpoints.save(self._saved, *arguments)
        return True

    def _check_step(self, call: str, has_scaler: bool) -> None:
        super()._check_step(call, has_scaler)
        self._next_flags = None
        checks.check_step(self._loop, has_scaler)

    def sampler(self, data: Sized | int, batch_size: int, per_step: int, shuffle: bool) -> SharedSampler:
        is_first = not self.shares.is_used
        sampler = super().sampler(data, batch_size, per_step, shuffle)
        if self._loop.has_begun and is_first:
            raise LoopError("sampler() was called after this worker has joined the others; call it before steps()")
        if not (self._loop.has_begun or self._loop.has_own_data):
            self._loop.settings["data"] = f"{sampler}"
        if self._joined:
            self._joined.note_data(sampler, data)
        if (launcher := joined()) and launcher.batch == SPLIT:
            require(not self._split, "sampler()", ..., "was called twice", "keep the first one")
            own = Shape(None, batch_size, per_step, self.processes.count)
            shape = agreed_shape(own, launcher)
            split = self.split(terms_of(shape, own, self.processes.are_sharded), Settings.of(launcher.settings))
            sampling = SplitSampling(split, self._stepper, sampler)
            sampler.split_by(sampling.batches, shape.samples, shape.accumulation, shape.processes)
            self._offer = sampling.offer
        return sampler

    def split(self, terms: StepOptions, settings: Settings) -> Split:
        require(not self._worker.loop, "by_speed", True, "is needless, as a split batch goes by speed", "leave it out")
        report = self._joined.reporter.note_split if self._joined else lambda **_: None
        self._split = Split(self._loop, terms, settings, self._chooser, report)
        self._steps.take = self._split.take
        return self._split

    def note_loss(self, loss: object) -> None:
        if self._joined and isinstance(loss, Tensor):
            self._loss = loss.detach() if self._loss is None else self._loss + loss.detach()

    def draw_alike(self, is_alike: bool) -> None:
        if not (self._joined or self._has_adapter):  # such a script knows its rank, and seeds as it likes
            return
        if self._loop.is_split and not self._worker.is_over:  # it has its own way
            return
        if not is_alike or self.phase is Phase.COMPUTING:
            self._randomness.separate(self._worker.step)
        elif self._loop.workers > 1 or self.rank > 0:
            self._randomness.unite(self._worker.step, self._loop.final_random)

    def _gather(self, value: Any) -> dict[int, Any]:
        with self._loop.meeting(may_be_alone=True, purpose=meetings.Purpose.GATHER), self._stepper.watch:
            if not isinstance(peers := self._worker.peers, PresentPeers):
                return {self.rank: value}
            stride = self._local.stride
            return {rank // stride: each for rank, each in peers.gather(value).items() if rank % stride == 0}

    def _do_all_stop(self, is_wanted: bool, may_end: bool) -> bool:
        if is_wanted and self._loop.notices.was_delivered:  # a signal concerns only this machine
            sys.exit(128 + signal.SIGTERM)
        if self._loop.transport is None or self._stepper.is_closed:
            self._wants_to_end |= is_wanted
            return self._wants_to_end
        self._wants_to_end |= is_wanted and not self._loop.is_added
        if not may_end:
            return False
        if self._led:
            return self._led.of_first(END, bool(self._local.largest(self._wants_to_end)[0]))
        if is_wanted and self._loop.is_added and self._local.rank == 0 and not self._is_overruled:
            self._is_overruled = not hears_offer(self._loop.transport.membership, END)
        step = self._worker.step
        self._point = 2 * step + (self._point // 2 == step)
        flags = self._agree(self._point)
        self._next_flags = flags if self._local.size > 1 else None  # one process looks again for free
        return bool(flags.must_end)

    def _end_training(self, copies: Sequence[Copy]) -> None:
        stepper = self._stepper
        tensors = tensors_of(copies, stepper.flat)
        if self._joined and not self._has_adapter and not stepper.is_closed:
            self._name_other_copies(tensors)
        with self._loop.notices.postponing():
            with plain_arithmetic(stepper.flat.device), stepper.watch:
                if not self._worker.is_over:
                    sent_away = self._announce_end()
                    average_copies(stepper, [tensors])
                    self._side.average()
                    self._loop.finish([*map(local, tensors)], sent_away)
                self._take_final_copies(tensors)
            self._side.name_what_is_lost()
            self._side.forget()
            stepper.close()
            self.report_end()

    def _name_other_copies(self, given: Sequence[Tensor]) -> None:
        for path, found in search(variables(), self._stepper.flat).items():
            if found.is_copy and found.is_average and {*given}.isdisjoint(found.tensors):
                self._loop.peer.say(
                    f"DOES NOT AVERAGE {path}. If it is a moving average, pass it to steps() and finish()"
                )

    def _announce_end(self) -> list[int]:
        """Return the workers that would have trained on. After a signal, only this one's script may want to end."""
        loop = self._loop
        if loop.transport is None:
            return []
        meetings.announce_end(loop.transport.membership, self._worker.step)
        may_be_first = self._has_adapter or self._worker.step < self._total
        if not (may_be_first and loop.takes_part) or self.is_leaving:
            return []
        if self._led and not self._led.end():
            self._leave_early()
        if loop.ownership and loop.is_added:
            if not (self._led or meetings.ends_too(loop.transport.membership, loop.ownership.rank, self._worker.step)):
                self._leave_early()
            if self._local.of_first(loop.ownership.rank in loop.transport.membership.view.members):
                return []
        return meetings.end_for_all(loop.transport.membership, self._worker.step)

    def _leave_early(self) -> NoReturn:
        self._loop.withdraw("has ended its script early")
        self._stepper.close(drain=False)
        problem = f"has ended at step {self._worker.step} on this added machine, but the first machine trains on"
        with noting_refusals():
            raise ConfigError("the script", ..., problem, "give all machines the same script, and repeat the command")

    def _take_final_copies(self, tensors: Sequence[Tensor]) -> None:
        """A worker that has missed the end gets the others' moving averages with their model."""
        if (values := self._loop.final_copies) is None:
            return
        self._loop.final_copies = None
        if [local(each).shape for each in tensors] != [each.shape for each in values]:
            self._loop.peer.say("has the final model, but its copies, such as a moving average, are OUT OF DATE")
            return
        for tensor, value in zip(tensors, values, strict=True):
            local(tensor).copy_(value)
        for each in () if self._has_adapter else self._loop.shared:
            if isinstance(each, nn.Module) and not {*tensors_of([each], self._stepper.flat)} <= {*tensors}:
                self._loop.peer.say(
                    f"has missed the end, so its {type(each).__name__} is OUT OF DATE; pass it to finish()"
                )

    def report_end(self) -> None:
        if self._joined:
            self._joined.finish()
