"""Short runs of run-experiment's code, for a process that has the "cuda" stand-in."""

import gc

import stand_in
import torch
from harness import SMALL, configure
from stand_in.native import set_counter

from distsgd.runner.settings.config import conf_dir

CPU, GPU = torch.device("cpu"), torch.device("cuda", 0)
BACKENDS = {"gloo": "gloo", "nccl": "cpu:gloo,cuda:nccl"}  # as a run names them to torch
SOON = {"period": 2, "K1": 1, "K2": 2, "T": 2, "T_local": 1, "tau": 2, "n_fetch": 2, "n_push": 2, "fragments": 1}


def options(group):
    return sorted(path.stem for path in (conf_dir() / group).glob("*.yaml"))


METHODS = [f"algorithm={name}" for name in options("algorithm")]
COMPRESSIONS = [
    "algorithm=sparseloco " * (name == "sparse_2bit") + f"compression={name}"  # that one takes no gradients
    for name in options("compression")
    if name != "none"
]


def short(typed, steps=9):
    """Configure a run in which each phase and each interval ends, and whose messages merge at fixed steps."""
    config = configure(*SMALL, "nodes=2", "launcher=local", f"steps={steps}", *typed.split())
    methods = [config["algorithm"]]
    for method in methods:
        methods += [inner for inner in method.values() if isinstance(inner, dict)]
        method |= {key: min(value, method[key]) for key, value in SOON.items() if method.get(key)}
        method |= {key: value for key, value in {"after_steps": 1, "merge": "exact"}.items() if key in method}
    return config


def counts_from_now():
    """Return a function that gives the stand-in's counts, without what earlier runs have done or left."""
    gc.collect()
    before = stand_in.counts()
    set_counter("peak", before["live"])
    before["peak"] = before["live"]
    return lambda: stand_in.counts() - before
