"""What a participant needs of the others: `InGroup` for a process group, `AtPlace` for a meeting place."""

from collections.abc import Generator, Sequence, Sized
from typing import Any, Protocol

from torch import Tensor

from distsgd.core.elastic.local_group import LocalGroup
from distsgd.own_loop.auto.chooser import Chooser
from distsgd.own_loop.elastic.side_state import SideState
from distsgd.own_loop.mean_model.averaging import Copy
from distsgd.participant.plan import Plan, Stateful
from distsgd.split_batch.options import StepOptions
from distsgd.split_batch.settings import Settings
from distsgd.split_batch.split import Split


class Company(Protocol):
    """A way to keep in step with the other workers. `Participant` explains the methods that have no docstring here."""

    local: LocalGroup

    @property
    def side(self) -> SideState | None: ...
    @property
    def workers(self) -> int: ...
    @property
    def is_left_out(self) -> bool: ...
    @property
    def is_leaving(self) -> bool: ...
    @property
    def owner(self) -> int | None: ...

    def adopt(self, plan: Plan) -> None:
        """Note that an adapter drives this training."""

    def steps(self, total: int, shared: Sequence[Stateful]) -> Generator[int]:
        """Begin each step, and yield its number."""

    def check_step(self, has_scaler: bool) -> None:
        """Refuse a step that the others could not follow."""

    def check_loading(self) -> None:
        """Refuse to load a state if that would override the others'."""

    def note_sampler(self, sampler: object, data: Sized | int, is_first: bool) -> None:
        """Remember the data, to compare it with that of the others and of later starts."""

    def split(self, terms: StepOptions, settings: Settings, chooser: Chooser | None) -> Split: ...
    def note_replay(self) -> None: ...
    def note_loss(self, loss: Tensor | None) -> None: ...
    def draw_alike(self, is_alike: bool) -> None: ...
    def gather(self, value: Any) -> dict[int, Any]: ...
    def request_stop(self, is_wanted: bool, may_end: bool) -> bool: ...
    def finish(self, copies: Sequence[Copy]) -> None: ...
    def report_end(self) -> None: ...
