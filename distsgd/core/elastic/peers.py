"""Evaluations and comparisons among the workers that are present. They do not count as training."""

import json
import zlib
from collections.abc import Iterable, Sequence
from typing import Any, cast

import torch
from torch import Tensor

from distsgd.algorithms.worker import Handle
from distsgd.core.elastic.soundness import Values
from distsgd.core.elastic.sums import Kind
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.handles import then


class PresentPeers:
    """The members, or those of them with these `ranks`. All their processes must call each method together."""

    counted = None  # in an evaluation, all who are present count

    def __init__(self, transport: ElasticTransport, ranks: Sequence[int] = ()) -> None:
        self.transport, self.local = transport, transport.local
        self.ranks = ranks

    def check(self, values: Values, part: str, tensors: Iterable[Tensor]) -> None:
        """Leave the training if these values would ruin a mean, and the others can go on alone."""
        self.transport.guard.check(values, part, tensors, self.transport.worker.step, self.ranks)

    def processes(self) -> list[int]:
        """Return the ranks of the processes that are present."""
        return [*self.table([0])]

    def table(self, row: Sequence[float], dtype: torch.dtype = torch.float64) -> dict[int, Tensor]:
        """Return the row of each process, by its rank. `LocalGroup.stride` explains the ranks."""
        if self.local.has_one_link:
            return self._uneven_table(torch.tensor(row, dtype=dtype, device="cpu"))
        own = self.local.rows(torch.tensor(row, dtype=dtype, device="cpu"))
        found = self.transport.sum_now(own, "gather", ranks=self.ranks).rows()
        size, workers = self.local.size, self.local.common(found, self.transport.worker.everyone.ranks)
        return {rank * size + i: each for rank in workers for i, each in enumerate(found[rank].view(size, -1))}

    def _uneven_table(self, row: Tensor) -> dict[int, Tensor]:
        """The workers may send different numbers of rows, so each row begins with its rank."""
        rank = self.transport.worker.rank * self.local.stride + self.local.rank
        label = torch.tensor([rank], dtype=torch.int64, device="cpu").view(row.dtype)
        found = self.transport.sum_now(self.local.rows(torch.cat([label, row])), "gather", ranks=self.ranks)
        rows = found.joined().total.view(-1, len(label) + len(row))
        return {int(each[: len(label)].clone().view(torch.int64)): each[len(label) :] for each in rows}

    def gather(self, value: Any) -> dict[int, Any]:
        """Return the JSON value of each process, by its rank."""
        text = json.dumps(value).encode()
        marks = self.table([len(text), zlib.crc32(text)], torch.int64)
        if len({tuple(row.tolist()) for row in marks.values()}) == 1:
            return dict.fromkeys(marks, json.loads(text))
        rows = self.table([*text.ljust(max(int(length) for length, _ in marks.values()))], torch.uint8)
        return {rank: json.loads(bytes(row.tolist())) for rank, row in rows.items()}

    def checksums(self, own: dict[str, tuple[int, int]]) -> dict[int, dict[str, tuple[int, int]]]:
        """Return the pairs of numbers of each process, by its rank. All must have the same names."""
        table = self.table([0, 0, *(number for pair in own.values() for number in pair)], torch.int64)
        pairs = {rank: row.view(-1, 2)[1:].tolist() for rank, row in table.items()}
        return {rank: {name: (a, b) for name, (a, b) in zip(own, row, strict=True)} for rank, row in pairs.items()}

    def mean(self, x: Tensor, of_processes: bool = False, kind: Kind = "vector") -> Tensor:
        """Return the mean over this process's counterparts, or over all processes."""
        x = x.to(torch.promote_types(x.dtype, torch.float32), copy=of_processes)
        if of_processes:
            self.local.average(x)
        total: Tensor
        _, total, present = self.transport.sum_now(x, kind, ranks=self.ranks)
        return cast("Tensor", total.to(x.device) / len(present))

    def start_mean(self, x: Tensor) -> Handle[Tensor]:
        """Start the mean over this process's counterparts. x must never change."""
        started = self.transport.start_sum(x.to("cpu", torch.promote_types(x.dtype, torch.float32)), ranks=self.ranks)
        return then(started, lambda found: found.total.to(x.device) / len(found.present))

    def exact_mean(self, x: Tensor, of_processes: bool = False) -> Tensor:
        """Return the mean over workers or over all processes, added in float64 in the order of the ranks."""
        if of_processes:
            return self.mean(x.double(), True, "exact")
        wire = self.transport.wire
        share = self.mean(wire.share(x).double(), kind="exact").to(wire.mesh.home(x.device))
        return (share if self.local.has_one_link else self.local.rows(share)[: len(x)]).to(x.device)

    def of_first(self, x: Tensor, of_processes: bool) -> Tensor:
        """Return the x of the first counterpart, or of the first of all processes."""
        own = (self.local.of_first(x.cpu()) if of_processes else x).view(torch.uint8)
        total: Tensor
        while True:
            first = self.processes()[0] // self.local.stride
            _, total, present = self.transport.sum_now(own * (self.transport.worker.rank == first), ranks=self.ranks)
            if self.local.all(first in present):
                return cast("Tensor", total.to(x.device).view(x.dtype))
