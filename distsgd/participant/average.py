"""Shows the workers' average in the model: for one block, or until the script asks for its next batch."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

from torch import Tensor

from distsgd.errors import LoopError
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.mean_model.averaging import Copy, Weights, average_copies, put_average, put_back
from distsgd.own_loop.ranks.together import say
from distsgd.own_loop.script.fingerprints import fingerprint
from distsgd.own_loop.script.flat_model import local, reshard
from distsgd.own_loop.stepper import Stepper
from distsgd.own_loop.steps import plain_arithmetic

EDITED = (
    "keeps what the script has changed in the mean model. Some methods discard most of it: see docs/compatibility.md"
)


class Average:
    """The state of a model that shows either this worker's weights or the mean of all."""

    def __init__(self, stepper: Stepper, loop: ElasticLoop | None) -> None:
        self.stepper = stepper
        self.loop = loop
        self.hidden: list[Weights] = []  # this worker's weights meanwhile
        self.edited_at: int | None = None  # the last step after which the script has changed the average
        self._shown: ExitStack | None = None
        self._fingerprints: list[int] = []

    def check_training(self, call: str) -> None:
        """Refuse a call that needs a running method with this worker's own weights."""
        if self.stepper.is_closed:
            raise LoopError(
                f"{call} was called on a finished or replaced optimizer; use a new DistributedOptimizer. "
                "Optimizers that share parameters go into the same one, as a list"
            )
        if self.hidden:
            raise LoopError(f"{call} was called inside averaged(); call it after the with block")

    @contextmanager
    def block(self, copies: Sequence[Copy] = (), only_reads: bool = True) -> Iterator[None]:
        with ExitStack() as stack:
            if not (self.stepper.worker.is_over or self.hidden):
                self.check_training("averaged()")
                if self.loop:
                    stack.enter_context(self.loop.meeting(may_be_alone=only_reads))
                stack.enter_context(self._averaged_model(only_reads))
            stack.enter_context(self._averaged_copies(copies))
            yield

    @contextmanager
    def _averaged_model(self, only_reads: bool) -> Iterator[None]:
        """`put_average` explains `only_reads`."""
        stepper = self.stepper
        stepper.watch.meet("averaged()")
        try:
            with plain_arithmetic(stepper.flat.device), stepper.turn:
                put_average(stepper, self.hidden, only_reads)
            stepper.reduction.is_paused = True
            yield
        finally:
            stepper.reduction.is_paused = False
            with plain_arithmetic(stepper.flat.device), stepper.turn:
                while self.hidden:
                    put_back(stepper, self.hidden.pop())

    @contextmanager
    def _averaged_copies(self, copies: Sequence[Copy]) -> Iterator[None]:
        with plain_arithmetic(self.stepper.flat.device):
            changed = [] if self.stepper.is_closed else average_copies(self.stepper, copies)
        try:
            yield
        finally:
            with plain_arithmetic(self.stepper.flat.device):
                for tensor, own in changed:
                    tensor.copy_(own)

    def show(self, copies: Sequence[Copy]) -> None:
        with ExitStack() as stack:
            stack.enter_context(self.block(copies))
            if self.loop:
                with plain_arithmetic(self.stepper.flat.device):
                    self.loop.handover.side.average()
            self._fingerprints = [*map(fingerprint, self._parameters())]
            self._shown = stack.pop_all()

    def hide(self) -> None:
        """Put this worker's weights back, unless the script has changed the average, as by pruning it."""
        if self._shown is None or [*map(fingerprint, self._parameters())] == self._fingerprints:
            self.discard()
            return
        edited = [each.clone() for each in self._parameters()]
        self.discard()
        for parameter, value in zip(self._parameters(), edited, strict=True):
            parameter.copy_(value)
        if self.edited_at is None:
            say(self.stepper, EDITED)
        self.edited_at = self.stepper.worker.step

    def keep(self) -> None:
        """Make the training end with the weights that the model has now."""
        flat = self.stepper.flat
        if self._shown is not None:
            with plain_arithmetic(flat.device):
                seen = Weights.of(flat, self.hidden[0].others)
                self.discard()
                seen.put_into(flat)
        self.stepper.keep_weights()

    def discard(self) -> None:
        if (shown := self._shown) is not None:
            self._shown = None
            shown.close()

    def _parameters(self) -> list[Tensor]:
        reshard(self.stepper.flat.model)
        return [local(each).detach() for each in self.stepper.flat.parameters]
