"""Checks the settings of `optimizer.lr=tune`. `runner.tuning` does the search."""

import math
from dataclasses import asdict

from distsgd.runner.data.files import notes
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.settings.config import RATES, TUNE, check_target, select
from distsgd.runner.settings.identity import ledger_entry
from distsgd.runner.settings.schema import Config, Settings, TuningSchema

ANY_RATE = 0.01  # where a search begins if the optimizer has no default


def is_open(config: Settings) -> bool:
    """Return whether a run's rate is provisional, because its search is still to come."""
    return config.tuning.key is not None and "tuning.key" not in config.typed


def open_key(config: Settings) -> str | None:
    """Return the key whose value is `tune`, if there is one."""
    return next((key for key in RATES if select(config, key) == TUNE), None)


def make_provisional(config: Settings) -> None:
    """Replace `tune` by the optimizer's default, so that the run can be checked before the search."""
    if (key := open_key(config)) is None:
        return
    optimizer = config.optimizer
    name = key.partition(".")[2]
    if name == "reference_lr":
        problem = f"has no effect, because optimizer.lr={optimizer.get('lr')} sets the rate"
        require(optimizer.get("lr") is None, key, TUNE, problem, "type optimizer.lr=tune instead")
    require(not config.timing_only, key, TUNE, "problem=none trains nothing", "leave it out")
    require(config.problem.kind != "consensus", key, TUNE, "problem=consensus has no gradients", "leave it out")
    problem = "needs all results on one machine, and launcher.rendezvous has several"
    require(not config.launcher.rendezvous, key, TUNE, problem, "tune with launcher=simulated, or use launcher=slurm")
    is_derived = name == "lr" and (optimizer.get("reference_lr") or config.choices["optimizer"] == "fine_tuning")
    optimizer[name] = ledger_entry(config, "optimizer").get(name) or (None if is_derived else ANY_RATE)
    config["tuning"]["key"] = key


def resolve_settings(config: Config) -> None:
    """Drop the settings of the search from runs whose results do not depend on them."""
    if key := open_key(config):
        raise ConfigError(key, TUNE, "makes many runs, and only run-experiment can do that", "give a number here")
    if "tuning" not in config:
        return
    settings = config.tuning
    if settings.key is None:
        for typed in (each for each in config.typed if each.startswith("tuning.")):
            notes[f"{typed}: has no effect without optimizer.lr=tune"] = None
    if settings.key is None or settings.trial:
        config["tuning"] = asdict(TuningSchema(wait=settings.wait, key=settings.key, trial=settings.trial))


def check_resolved(config: Config) -> None:
    """Check the settings of a run whose rate is tuned."""
    settings = config.tuning
    if settings.key is None or settings.trial:
        return
    _check_seeds(config)
    problem = "would score the final runs on the samples that chose their rate"
    held = config.evaluation.validation
    require(not held, "evaluation.validation", held, problem, f"write tuning.validation={held} instead")
    factor, start, share = settings.factor, settings.start, settings.validation
    require(1.05 <= factor <= 100, "tuning.factor", factor, "must be from 1.05 to 100, such as 2")
    require(start is None or 0 < start < 1e3, "tuning.start", start, "must be a positive rate below 1000, or null")
    require(0 < share < 1, "tuning.validation", share, "must be a share of the training set, such as 0.1")
    finest = math.floor(math.log2(math.log(factor) / math.log(1.01)))  # rates have four digits
    require(settings.refine <= finest, "tuning.refine", settings.refine, f"must be at most {finest} for this factor")
    if settings.by == "train_loss" and not config.is_analytic:
        is_measured = config.evaluation.get("train_samples") != 0
        require(is_measured, "tuning.by", "train_loss", "evaluation.train_samples=0 measures none", "leave that out")
    if settings.by not in ("steps", "time"):
        remedy = "add tuning.by=steps or tuning.by=time"
        require(settings.target is None, "tuning.target", settings.target, f"tuning.by={settings.by} has none", remedy)
        if config.evaluation.stop_at is not None:
            notes["evaluation.stop_at ends only the final runs; tuning.by=steps chooses the rate by it"] = None
        return
    if (target := settings.target or config.evaluation.stop_at) is None:
        raise ConfigError("tuning.by", settings.by, "needs a top-1 or a loss to reach", "add tuning.target=0.8")
    check_target("tuning.target", target, config)
    config["tuning"]["target"] = target


def _check_seeds(config: Config) -> None:
    seeds = config["tuning"]["seeds"]
    if seeds == "same":
        return
    seeds = seeds if isinstance(seeds, list) else [seeds]
    are_seeds = seeds and all(type(seed) is int and seed >= 0 for seed in seeds) and len({*seeds}) == len(seeds)
    require(are_seeds, "tuning.seeds", seeds, "must be a list of different seeds such as [1000,1001], or same")
    config["tuning"]["seeds"] = seeds
