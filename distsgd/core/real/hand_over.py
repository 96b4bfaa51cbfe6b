"""Moves what a client owns to the process on which it trains next."""

import io
from collections.abc import Sequence
from typing import Any

import torch

from distsgd.core.serialization import decode, encode


async def hand_over(worker: Any, moves: Sequence[tuple[int, int, int]], owned: dict[int, Any]) -> None:
    """Carry out each (client, source, target). All workers call this together.

    A real client has its state with it, so this counts no bytes.
    """
    sent, device = worker.breakdown.bytes_sent, worker.problem.device
    for client, source, target in moves:
        to, sources, file = [target] * (worker.rank == source), [source] * (worker.rank == target), io.BytesIO()
        if to and client in owned:
            torch.save(encode(owned.pop(client)), file)
        size = float(file.tell())
        [size] = (await worker.exchange(dict.fromkeys(to, (size,)), sources, (size,))).get(source, [size])
        to, sources = (to, sources) if size else ([], [])
        data = torch.frombuffer(file.getbuffer() if to else bytearray(max(1, int(size))), dtype=torch.uint8)
        for [received] in (await worker.exchange(dict.fromkeys(to, (data,)), sources, (data,))).values():
            owned[client] = decode(torch.load(io.BytesIO(received.numpy().data), device, weights_only=True))
    worker.breakdown.bytes_sent = sent
