"""All commands of `distsgd` work with torch and what the README installs for `join`."""

import re
from importlib import metadata

import pytest
from joined_machines import SCRIPTS, script
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
ROOT = SCRIPTS.parents[2]


def with_dependencies(names):
    for name in names:
        yield canonicalize_name(name)
        needs = map(Requirement, metadata.requires(name) or ())
        yield from with_dependencies(each.name for each in needs if not each.marker or each.marker.evaluate())


def test_join_status_fetch_and_stop_import_nothing_else(machines, tmp_path, monkeypatch):
    [names] = re.findall(r"^pip install (.*) &&", (ROOT / "README.md").read_text(), re.MULTILINE)
    installed = {"distsgd", *with_dependencies(["torch", *names.split()])}
    owners = metadata.packages_distributions()
    absent = [module for module in owners if installed.isdisjoint(map(canonicalize_name, owners[module]))]
    assert {"torchvision", "safetensors", "hydra"} <= {*absent}
    (tmp_path / "sitecustomize.py").write_text(f"import sys; sys.modules.update(dict.fromkeys({absent}))")
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{ROOT}")
    with machines.slowly():
        pair = machines.pair(script("handled"))
        machines.until_batches(pair[0], 4)
        for words in (["status"], ["fetch", "--output", "model.safetensors"], ["stop"]):
            done = machines.type_in(*words)
            assert done.returncode == 0, done.stderr
        assert machines.ends(*pair) == [0, 0], machines.outputs
    machines.one_result(*(machines.join(script("handled"), on=each) for each in pair))
