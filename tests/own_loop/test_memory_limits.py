"""No phase of a worker's life takes more memory than docs/compatibility.md says."""

import re
from pathlib import Path

import pytest
import torch
from counting_ranks import counting_ranks
from memory.worker_life import WIDTHS, adamw, network, phases, whole_life
from torch.nn.parallel import DistributedDataParallel

from distsgd import DistributedOptimizer

PAGE = (Path(__file__).parents[2] / "docs/compatibility.md").read_text()
ROWS = re.findall(r"^\| `(\w+)` \| (?:`(.*)` )?\| ([\d.]+) \|$", PAGE, re.MULTILINE)
PERIODS = {"local_sgd": 2, "diloco": 2, "split_local_sgd": 2, "sparseloco": 2, "streaming_diloco": 8}
ELASTIC_BY_DEFAULT = [("allreduce", ""), ("sgp", "")]

pytestmark = pytest.mark.multiproc


def more(words):
    """Return what the table adds for the row with these words."""
    [sizes] = re.findall(rf"^\| .* \| .*{re.escape(words)}.* \| \+([\d.]+) \|$", PAGE, re.MULTILINE)
    return float(sizes)


def cases():
    for method, settings, limit in ROWS:
        name = f"{method} {settings}".strip()
        yield pytest.param(method, settings, False, float(limit), id=name)
        marks = () if (method, settings) in ELASTIC_BY_DEFAULT else pytest.mark.slow
        yield pytest.param(method, settings, True, float(limit) + more("`elastic`"), id=f"{name} elastic", marks=marks)
    [limits] = re.findall(r"`sparseloco` needs ([\d.]+), or ([\d.]+) with `elastic`", PAGE)
    for is_elastic, limit in zip((False, True), limits, strict=True):
        for settings in ("", "period=3, flush=False"):  # the second saves right after a round
            yield pytest.param("sparseloco", settings, is_elastic, float(limit), marks=pytest.mark.slow)


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    warm_up = tmp_path_factory.mktemp("warm-up"), adamw, {"method": "allreduce"}
    with counting_ranks(2, whole_life, *warm_up) as pool:
        yield pool


def test_every_row_of_the_table_is_read():
    table = re.search(r"^\| method \| settings \| limit \|\n.*\n((\|.*\n)+)", PAGE, re.MULTILINE)[1]
    assert len(table.splitlines()) == len(ROWS) + 2


@pytest.mark.slow
@pytest.mark.parametrize(("method", "settings", "is_elastic", "limit"), [*cases()])
def test_a_worker_stays_within_its_limit(method, settings, is_elastic, limit, ranks, tmp_path):
    period = {"period": PERIODS[method]} if method in PERIODS else {}
    limits = {"averaged": limit + more("`averaged()`")}
    settings = period | eval(f"dict({settings})") | {"method": method, "elastic": is_elastic}
    for peaks in ranks.run(whole_life, (tmp_path, adamw, settings)):
        assert not {phase: round(peak, 2) for phase, peak in peaks.items() if peak > limits.get(phase, limit)}
        assert peaks["steps"] >= 4  # the count has seen the training


def beside_ddp(method, settings, comes_first):
    """Return the peak of a loop that keeps its wrapper, and its last gradients."""
    with phases() as (peaks, end):
        model = DistributedDataParallel(network()) if comes_first else network()
        optimizer = DistributedOptimizer(adamw(model), model, method, **settings)
        model = model if comes_first else DistributedDataParallel(model)
        for _ in range(3):
            optimizer.zero_grad()
            model(torch.rand(2, WIDTHS[0]) + optimizer.rank).sum().backward()
            optimizer.step()
        optimizer.finish()
        end("all")
    return peaks["all"]


@pytest.mark.slow
@pytest.mark.parametrize(("method", "comes_first"), [("allreduce", True), ("local_sgd", True), ("diloco", False)])
def test_a_switched_off_wrapper_takes_no_memory(method, comes_first, ranks):
    [limit] = [float(limit) for *row, limit in ROWS if row == [method, ""]]
    settings = {"period": PERIODS[method]} if method in PERIODS else {}
    assert 4 <= max(ranks.run(beside_ddp, (method, settings, comes_first))) <= limit
