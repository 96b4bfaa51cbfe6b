"""A sweep looks at each stored run once, however many runs it starts."""

from harness import planned_runs
from omegaconf import OmegaConf

from distsgd.runner.launchers.planned_runs import beginning, open_folder
from distsgd.runner.runs import configured
from distsgd.runner.runs.folder import RunFolder, run_folder
from distsgd.runner.runs.siblings import Siblings
from distsgd.runner.settings.config import freeze


def planned(folder, *words):
    line = ["-m", "launcher=simulated", "nodes=2", "gpus_per_node=1", f"results_dir={folder}", *words]
    return planned_runs(line)


def test_each_stored_configuration_is_read_once(tmp_path, monkeypatch):
    for config, words in planned(tmp_path, "seed=0,1,2"):
        open_folder(run_folder(config), config, words)
    new, read, siblings = planned(tmp_path, "seed=0,1,2", "lr=0.1,0.2"), [], Siblings()
    read_only = configured.read_only
    monkeypatch.setattr(configured, "read_only", lambda path: read.append(path) or read_only(path))
    assert {beginning(run_folder(config), config, None, siblings) for config, _ in new} == {""}
    assert len(read) == 3


def test_a_configuration_is_stored_and_read_as_omegaconf_would(tmp_path):
    [(config, _)] = planned(tmp_path)
    config |= {"texts": ["1e-3", "no", "2024-01-01", "12:00:00", "é😀", "a\n\n"], "last": "b\n", "small": 1e-8}
    assert freeze(config) == OmegaConf.to_yaml(OmegaConf.create(dict(config)))
    RunFolder(tmp_path).config_file.write_text(freeze(config), encoding="utf-8")
    assert RunFolder(tmp_path).config() == config
