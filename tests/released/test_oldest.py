"""The oldest versions that CI tries are those that `pyproject.toml` and the adapters admit."""

from __future__ import annotations

import tomllib
from pathlib import Path

from packaging.requirements import Requirement

from distsgd.integrations.supported import SUPPORTED

ROOT = Path(__file__).parents[2]


def test_each_lower_bound_is_tried() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    bounds = {name: "{}.{}".format(*SUPPORTED[name].oldest) for name in ("transformers", "accelerate", "lightning")}
    for admitted in map(Requirement, project["dependencies"]):
        [bounds[admitted.name]] = [part.version for part in admitted.specifier if part.operator == ">="]
    lines = (ROOT / "constraints-oldest.txt").read_text().splitlines()
    tried = dict(line.split("==") for line in lines if not line.startswith("#"))
    assert tried.keys() == bounds.keys()
    assert not [name for name in tried if not f"{tried[name]}.".startswith(f"{bounds[name]}.")]
