"""A process of `run-experiment` takes no more memory than docs/compatibility.md says, from its start to its end."""

import re
from pathlib import Path
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from counting_ranks import counting_ranks
from harness import configure
from memory.live_bytes import counting
from small_pieces import small_pieces

from distsgd.core import torch_shortcuts
from distsgd.core.real.store import default_store
from distsgd.runner.training import components
from distsgd.runner.training.evaluation import Evaluator
from distsgd.runner.training.train import train

PAGE = (Path(__file__).parents[3] / "docs/compatibility.md").read_text()
ROWS = re.findall(r"^\| `(\w+)` \| (?:`(.*)` )?\| ([\d.]+) \|$", PAGE, re.MULTILINE)
DATA = "dataset=synthetic dataset.shape=[1,4,4] dataset.train_samples=32 dataset.test_samples=4 batch_size=2"
TASK = f"{DATA} launcher=local device=cpu nodes=2 optimizer=adamw_matrices model.hidden=[{','.join(['360'] * 33)}]"
PERIODS = {"local_sgd": 2, "diloco": 2, "split_local_sgd": 2, "streaming_diloco": 4}
BY_DEFAULT = [("allreduce", "", True), ("allreduce", 'compression="int8"', False), ("diloco", "", True)]

pytestmark = pytest.mark.multiproc


def peaks(config, folder, as_on_gpus):
    """Run, or resume. Return the peaks outside and inside evaluations, in model sizes."""
    outside, inside, sizes, original = [], [], [], Evaluator.evaluate

    def evaluate(evaluator, x, *rest):
        outside.append(count.peak)
        scores = original(evaluator, x, *rest)
        inside.append(count.peak)
        sizes.append(x.nbytes)
        count.reset_peak()
        return scores

    with (
        small_pieces(shrink=1 / 16),
        mock.patch.object(components, "speedups_on", return_value={"in_place"} if as_on_gpus else set()),
        mock.patch.object(torch_shortcuts, "HAS_LAZY_COPIES", torch_shortcuts.HAS_LAZY_COPIES and not as_on_gpus),
        mock.patch.object(Evaluator, "evaluate", evaluate),
        counting() as count,
    ):
        train(config, folder, torch.device("cpu"))
    default_store().delete_key("checkpoint")  # a real run has a store of its own
    dist.barrier()
    return max(*outside, count.peak) / sizes[0], max(inside) / sizes[0]


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    warm_up = configure(*TASK.split(), "steps=1"), tmp_path_factory.mktemp("warm-up"), False
    with counting_ranks(2, peaks, *warm_up) as pool:
        yield pool


def cases():
    for method, settings, limit in ROWS:
        for as_on_gpus in (False, True):
            marks = () if (method, settings, as_on_gpus) in BY_DEFAULT else pytest.mark.slow
            yield pytest.param(method, settings, as_on_gpus, float(limit), marks=marks)


@pytest.mark.slow
@pytest.mark.parametrize(("method", "settings", "as_on_gpus", "limit"), [*cases()])
def test_a_run_stays_within_its_limit(method, settings, as_on_gpus, limit, ranks, tmp_path):
    given = eval(f"dict({settings})") | ({"period": PERIODS[method]} if method in PERIODS else {})
    typed = [f"{'' if key == 'compression' else 'algorithm.'}{key}={value}" for key, value in given.items()]
    length = "steps=7", "checkpoint_every=4", "evaluation.every_steps=5"
    config = configure(*TASK.split(), f"algorithm={method}", *typed, *length)
    for _ in ("whole", "resumed"):
        for outside, inside in ranks.run(peaks, (config, tmp_path, as_on_gpus)):
            assert 4 <= outside <= limit
            assert inside <= limit + 1
