"""The study that a tuned sweep amounts to: its table, and its curves with a panel for each value of a setting."""

import hashlib
from collections.abc import Sequence

from distsgd.runner.config import RATES
from distsgd.runner.configuration.typed import key_of
from distsgd.runner.identity import is_outside
from distsgd.runner.schema import Cell
from distsgd.runner.studies.catalogue import Study

NO_PANELS = ("algorithm", "compression", "seed", "tuning", "optimizer", "cluster", "cost")  # they tell lines apart
MOST_COMBINATIONS = 12  # each gets a panel


def study_of(words: Sequence[str], cells: Sequence[Cell]) -> Study:
    """Describe the results of a command line. `cells` has one run for each combination of its settings."""
    config = cells[0][0]
    score = config.judged_by or "top1"
    criterion = {"steps": ["steps_to_target"], "time": ["time_to_target_s"]}
    values = [
        score,
        "distance_to_optimum" if config.is_analytic else "train_loss",
        *criterion.get(config.tuning.by, ()),
    ]
    shown = {"x": "step" if config.steps or config.is_analytic else "epoch", "panels": _panels(cells)}
    curves = [score] if config.is_analytic or config.evaluation.get("train_samples") == 0 else [score, "train_loss"]
    return Study(
        name=f"{str(config.choices.get('experiment') or 'tuned').replace('/', '-')}-{_digest(words)}",
        title="Tuned runs",
        source="not in the paper",
        lines={},
        table={"values": values},
        target=None if config.tuning.target is None else {score: config.tuning.target},
        figures=[shown | {"y": y} for y in curves],
    )


def _panels(cells: Sequence[Cell]) -> list[str]:
    """Return the swept settings that get panels: the graph first, and then others while they fit."""
    swept: dict[str, set[str]] = {}
    for word in (word for _, words in cells for word in words):
        key = key_of(word).removesuffix("._target_")
        if key.partition(".")[0] not in NO_PANELS and key not in RATES and not is_outside(key):
            swept.setdefault(key, set()).add(word)
    chosen = []
    count = 1
    for key in sorted(swept, key=lambda key: key != "topology"):
        if len(swept[key]) > 1 and count * len(swept[key]) <= MOST_COMBINATIONS:
            chosen.append(key)
            count *= len(swept[key])
    return chosen


def _digest(words: Sequence[str]) -> str:
    """Hash the settings of a command, so that another sweep does not overwrite its files. More seeds do."""
    keys = {key_of(word) for word in words if "=" in word} - {"seed"}
    keys = {key for key in keys if key == "launcher" or not is_outside(key)}
    kept = sorted(word for word in words if key_of(word) in keys)
    return hashlib.sha256(" ".join(kept).encode()).hexdigest()[:4]
