"""A paper's symbol, such as H, sets the key that it stands for."""

from __future__ import annotations

from pathlib import Path

import pytest
from refusals import refused

from distsgd.core.conf.declarations import declared
from distsgd.core.conf.yaml_files import read_yaml
from distsgd.runner.errors import ConfigError
from distsgd.runner.request.compose import compose
from distsgd.runner.request.parsing import parse_settings
from distsgd.runner.settings.config import conf_dir, select
from distsgd.runner.settings.schema import Node


def methods(typed: str) -> list[Node]:
    return [config["algorithm"] for config, _ in compose(parse_settings(typed.split()))]


@pytest.mark.parametrize(
    ("method", "letter", "key"),
    [
        ("diloco,local_sgd", "algorithm.H", "period"),
        ("diloco", "algorithm.mu", "outer_momentum"),
        ("diloco", "mu", "outer_momentum"),
        ("local_sgd", "algorithm.K", "period"),
        ("post_local_sgd", "algorithm.H", "then.period"),
        ("slowmo_sgp", "algorithm.tau", "period"),
        ("slowmo_sgp", "algorithm.base.tau", "base.overlap"),
        ("streaming_diloco", "algorithm.tau", "overlap"),
        ("easgd", "algorithm.tau", "tau"),
    ],
)
def test_a_letter_sets_the_key_of_its_method(method: str, letter: str, key: str) -> None:
    assert {select(each, key) for each in methods(f"-m algorithm={method} {letter}=77")} == {77}


@pytest.mark.parametrize(
    ("typed", "key"),
    [
        ("algorithm=diloco algorithm.T=4", "period"),
        ("algorithm=diloco T=4", "period"),
        ("algorithm=easgd algorithm.H=4", "tau"),
        ("algorithm=slowmo_sgp algorithm.mu=0.5", "slow_momentum"),
        ("-m algorithm=local_sgd,streaming_diloco algorithm.tau=4", "period"),
    ],
)
def test_an_unclear_letter_is_refused_with_the_key_to_write(typed: str, key: str) -> None:
    with pytest.raises(ConfigError, match=rf"write algorithm\.{key}$"):
        methods(typed)


def test_a_class_of_your_own_keeps_its_letters(tmp_path: Path) -> None:
    (tmp_path / "algorithm").mkdir()
    (tmp_path / "algorithm/mine.yaml").write_text("_target_: mine.DiLoCo\nH: 1\nperiod: 8\nouter_momentum: 0\n")
    from_file = f"algorithm=mine --config-dir {tmp_path}"
    for chosen in (from_file, "algorithm=local_sgd algorithm._target_=mine.DiLoCo"):
        [method] = methods(f"{chosen} algorithm.H=77")
        assert (method["H"], method["period"]) == (77, 8)
    with refused("algorithm.mu"):
        methods(f"{from_file} algorithm.mu=0.5")


def test_every_letter_stands_for_a_key_that_exists() -> None:
    options = [read_yaml(path)[0] for path in (conf_dir() / "algorithm").glob("*.yaml")]
    for name, letters in declared("paper_symbols").items():
        keys = {key for option in options if option.get("_target_") == name for key in option}
        assert set(letters.values()) <= keys, name
        assert keys.isdisjoint(letters), name
