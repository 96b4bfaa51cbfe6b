"""Machines that cannot use gloo compute the same bits, also with methods that cannot lose a worker."""

import shutil

import pytest
import torch.distributed as dist
from harness import SMALL, configure, run_processes
from methods import COMPRESSED, CPU, exact
from test_elastic import elastically

from distsgd.runner.runs import meeting
from distsgd.runner.runs.files import read_rows, write_json
from distsgd.runner.training.train import train

METHODS = {option: (f"algorithm={option}",) for option in ("allreduce", "choco", "gossip_pga", "slowmo_osgp")}
METHODS["streaming"] = COMPRESSED["streaming_diloco with int4"]
METHODS["clients"] = "algorithm=scaffold", "algorithm.period=3", "clients=7", "compression=top_k"


def own_folder(root):
    """Return this machine's folder. Only team/ is shared, and stands for the meeting place."""
    (folder := root / str(dist.get_rank())).mkdir(parents=True)
    (folder / "team").symlink_to(root)
    write_json(folder / meeting.FILE, meeting.Apart("", "", uses_torch=False, is_host=False)._asdict())
    return folder


def three_ways(configs, root):
    for name, config in configs.items():
        own, resumed = own_folder(root / name / "own"), own_folder(root / name / "resumed")
        train(config, root / name, CPU)
        elastically(config, own)
        shutil.copytree(own / "checkpoints", resumed / "checkpoints")
        elastically(config, resumed, 9)


@pytest.mark.slow
@pytest.mark.multiproc
def test_a_run_and_its_resumption_have_the_bits_of_gloo(tmp_path):
    shared = (*SMALL, "nodes=4", "steps=14", "checkpoint_every=9")
    configs = {name: exact(configure(*shared, *typed)) for name, typed in METHODS.items()}
    run_processes(three_ways, 4, configs, tmp_path)
    for name in configs:
        plain, own, resumed = (
            [row | {"time_s": 0, "bytes_sent": 0} for row in read_rows(tmp_path / name / each / "evaluations.jsonl")]
            for each in (".", "own/0", "resumed/1")
        )
        assert plain == own == resumed != [], name
