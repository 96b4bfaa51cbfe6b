"""What a stacked method has asked of its workers in each step, without any numbers. Replaying it gives the times."""

import weakref
from collections.abc import AsyncGenerator, Callable
from typing import Any, NamedTuple

import torch
from torch import Tensor

from distsgd.algorithms.topology import Mixing
from distsgd.algorithms.worker import Payload, Vector, Worker
from distsgd.core.federated.members import meet
from distsgd.core.stand_in import STAND_IN
from distsgd.runner.simulator.stacked.rows import NotStackableError

Call = tuple[Any, ...]  # a name and its arguments; see `replay`
Layout = tuple[tuple[int, ...], str] | float  # of a vector: its shape and type; of a number: 0.0


class Step(NamedTuple):
    """The calls of a method between two yields. Equal steps take equal times, once the cluster is steady."""

    calls: tuple[Call, ...]
    under_way: tuple[int, ...]  # the ages in steps of what has not been awaited at its end

    @property
    def batches(self) -> int:
        """The number of new mini-batches that it asks for, or that its round counts as."""
        return sum(call[1] if call[0] == "round" else call[0] == "gradient" for call in self.calls)


def layout_of(x: Tensor | float) -> Layout:
    """Describe a matrix by one of its rows."""
    return (tuple(x.shape[1:]), str(x.dtype).removeprefix("torch.")) if isinstance(x, Tensor) else 0.0


class Trace:
    """The steps of a method so far, and its mixing matrices. Equal steps are one object."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.mixings: list[Mixing] = []
        self.started = 0
        self._calls: list[Call] = []
        self._distinct: dict[Step, Step] = {}
        self._by_id: dict[int, int] = {}
        self._by_content: dict[object, int] = {}
        self._under_way: dict[int, tuple[int, Callable[[], object]]] = {}  # number -> its step, and its handle

    def note(self, *call: Any) -> None:
        self._calls.append(call)

    def start(self, *call: Any) -> int:
        """Note a call that returns a handle, and return its number."""
        self._calls.append(call)
        self.started += 1
        return self.started - 1

    def expect(self, number: int, handle: object) -> None:
        """Let the trace fail if the method drops this handle. The event engine tells whether that is a mistake."""
        self._under_way[number] = self._under_way.get(number, (len(self.steps),))[0], weakref.ref(handle)

    def awaited(self, number: int) -> None:
        del self._under_way[number]
        self._calls.append(("await", self.started - number))

    def number_of(self, P: Mixing) -> int:
        """Equal matrices get the same number."""
        number = self._by_id.get(id(P))
        if number is None or self.mixings[number] is not P:
            content = P.own, *(tuple(peers.items()) for peers in P.outgoing)
            number = self._by_id[id(P)] = self._by_content.setdefault(content, len(self.mixings))
            self.mixings[number : number + 1] = [P]
        return number

    def end_step(self) -> None:
        if any(handle() is None for _, handle in self._under_way.values()):
            raise NotStackableError("the method drops a result without awaiting it")
        step = Step(tuple(self._calls), tuple(len(self.steps) - since for since, _ in self._under_way.values()))
        self.steps.append(self._distinct.setdefault(step, step))
        self._calls.clear()

    def save(self) -> dict[str, Any]:
        numbers = {id(step): number for number, step in enumerate(self._distinct)}
        return {
            "distinct": [tuple(step) for step in self._distinct],
            "steps": torch.tensor([numbers[id(step)] for step in self.steps]),
            "mixings": [(P.own, P.outgoing) for P in self.mixings],
            "started": self.started,
            "under_way": {number: since for number, (since, _) in self._under_way.items()},
        }

    def load(self, saved: dict[str, Any]) -> None:
        """The handles that were under way must be passed to `expect` again."""
        distinct = [Step(*each) for each in saved["distinct"]]
        self._distinct = {step: step for step in distinct}
        self.steps = [distinct[number] for number in saved["steps"].tolist()]
        for each in saved["mixings"]:
            self.number_of(Mixing(*each))
        self.started = saved["started"]
        self._under_way = {number: (since, lambda: None) for number, since in saved["under_way"].items()}


async def _round(worker: Any, steps: int, work: Any, compressible: Any, x: Vector, up: Payload, down: Payload) -> None:
    """`work` lists each worker's gradients, with their draws and sizes."""
    worker.step += steps
    for draw, share in work[worker.rank]:
        await worker.gradient_on(x, draw, share)
    await meet(worker, up, compressible, {}, lambda _: down, down)


async def replay(
    worker: Worker, next_step: Callable[[], Step | None], mixings: list[Mixing], whole: Layout, compresses: bool
) -> AsyncGenerator[Vector]:
    """Make the calls of a trace on one worker. An iterate has the layout `whole`, and only a compression reads it."""

    def blank(layout: Layout) -> Any:
        if layout == whole and not compresses:
            return STAND_IN
        return torch.zeros(layout[0], dtype=getattr(torch, layout[1])) if isinstance(layout, tuple) else layout

    handles: dict[int, Any] = {}
    started = 0
    while (step := next_step()) is not None:
        for call in step.calls:
            handle: Any
            match call:
                case "await", age:
                    await handles.pop(started - age)
                    continue
                case "gradient" | "again" as kind, size:
                    handle = worker.gradient(blank(whole), size and worker.adjacent(size), again=kind == "again")
                case "round", steps, work, compressible, up, down:
                    await _round(
                        worker,
                        steps,
                        work,
                        compressible,
                        blank(whole),
                        *(tuple(map(blank, each)) for each in (up, down)),
                    )
                    continue
                case "mean", layout, size, since, of:
                    handle = worker.all_reduce(blank(layout), worker.adjacent(size), since and blank(since), of)
                case "mix", layouts, number, in_turns:
                    handle = worker.mix(tuple(map(blank, layouts)), mixings[number], in_turns)
                case "push", layout, number:
                    _, _, handle = worker.push(blank(layout), 1.0, mixings[number])
                case "swap", layouts, number:
                    handle = worker.swap(tuple(map(blank, layouts)), mixings[number])
                case "mix_compressed", layout, number:
                    handle = worker.mix_compressed(blank(layout), mixings[number], blank(layout))
                case "all_gather", layouts:
                    handle = worker.all_gather(tuple(map(blank, layouts)))
                case _:  # it only tells steps apart
                    continue
            handles[started] = handle
            started += 1
        yield STAND_IN  # type: ignore[misc]
