"""All commands of `distsgd` work with torch and what the README installs for `join`."""

from importlib import metadata

import pytest
from environments import FOR_JOIN, with_dependencies
from joined_machines import SCRIPTS, script
from packaging.utils import canonicalize_name

pytestmark = [pytest.mark.multiproc, pytest.mark.slow, pytest.mark.real_python]
ROOT = SCRIPTS.parents[2]


def test_join_status_fetch_and_stop_import_nothing_else(machines, tmp_path, monkeypatch):
    installed = {"distsgd", *with_dependencies(FOR_JOIN)}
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
