"""Count the requests that three workers send to a real S3 server. `--write` puts the table into docs/network.md."""

import os
import re
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from unittest import mock

import torch
from networks.s3_proxy import Proxy, proxy_before
from networks.s3_server import S3Server

from distsgd import DistributedOptimizer

PAGE = Path(__file__).parents[1] / "docs/network.md"
WORKERS, PERIOD, STEP_S = 3, 60, 1.0
DOLLARS = {"PUT": 5e-6, "LIST": 5e-6, "GET": 4e-7, "DELETE": 0.0}  # for each request to S3 Standard


def per_hour(proxy: Proxy, url: str) -> dict[str, float]:
    """Return one worker's requests, counted over one period."""
    marks: list[tuple[float, Counter[str]]] = []
    mark = threading.Barrier(WORKERS, lambda: marks.append((time.monotonic(), proxy.counts.copy())), timeout=300)

    def build(rank: int) -> tuple[torch.nn.Module, DistributedOptimizer]:
        model = torch.nn.Sequential(*(torch.nn.Linear(500, 500) for _ in range(4)))
        inner, method = torch.optim.AdamW(model.parameters()), "streaming_diloco"
        return model, DistributedOptimizer(
            inner,
            model,
            method,
            period=PERIOD,
            fragments=4,
            compression="int4",
            elastic=url,
            rank=rank,
            workers=WORKERS,
        )

    def train(model: torch.nn.Module, optimizer: DistributedOptimizer) -> None:
        for step in optimizer.steps(2 * PERIOD + 1):
            if step in (PERIOD, 2 * PERIOD):
                mark.wait()
            model(torch.randn(2, 500)).square().mean().backward()
            time.sleep(STEP_S * (step >= PERIOD))
            optimizer.step()
            optimizer.zero_grad()
        optimizer.finish()

    with ThreadPoolExecutor(WORKERS) as pool:
        [*pool.map(lambda each: train(*each), [*map(build, range(WORKERS))])]
    (begun_s, before), (ended_s, after) = marks
    return {kind: (after - before)[kind] * 3600 / (ended_s - begun_s) / WORKERS for kind in DOLLARS}


def main() -> None:
    table = f"| messages go | {' | '.join(DOLLARS)} | US$ per hour |\n|---|--:|--:|--:|--:|--:|\n"
    no_ports = mock.patch("distsgd.core.network.dialling.connect", side_effect=TimeoutError)
    with tempfile.TemporaryDirectory() as folder, S3Server(Path(folder)) as server, proxy_before(server) as proxy:
        os.environ.update(proxy.environment, GLOO_SOCKET_IFNAME="lo")
        for way in ("directly", "through the bucket"):
            with nullcontext() if way == "directly" else no_ports:
                counts = per_hour(proxy, f"{server.url}/run")
            dollars = sum(counts[kind] * price for kind, price in DOLLARS.items())
            table += f"| {way} | {' | '.join(f'{round(n, -2):,.0f}' for n in counts.values())} | {dollars:.2f} |\n"
    print(table)
    if "--write" in sys.argv:
        PAGE.write_text(re.sub(r"\| messages go .*\n(\|.*\n)*", table, PAGE.read_text()))


if __name__ == "__main__":
    main()
