"""Composing the cells of a sweep (-m), and of the many lines of a study: 100 of them within seconds.

Hydra's own launcher reads and merges every file again for each cell, after its sweeper has done so to see whether it
can. Here nothing starts before all cells are composed, so once is enough; and cells that differ in plain values alone
(seeds, learning rates, numbers of nodes) are copies of one another with these values set.
"""

from __future__ import annotations

import copy
import pickle
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any

from hydra._internal.core_plugins.basic_sweeper import BasicSweeper
from hydra.core.override_parser.overrides_parser import OverridesParser
from hydra.core.override_parser.types import Glob, Override, QuotedString
from hydra.types import RunMode
from omegaconf import DictConfig, OmegaConf, open_dict

from distsgd.runner import yaml_numbers
from distsgd.runner.config import checked, has, plain, select
from distsgd.runner.configuration import hydra_errors
from distsgd.runner.errors import ConfigError
from distsgd.runner.schema import Composed, ComposedCell

Choices = dict[str, str | None]
"""Group -> option."""


class Alike:
    """What cells have in common that differ in plain values alone.

    Args:
        whole: one without these values.
    """

    def __init__(self, whole: DictConfig, choices: Choices) -> None:
        self.whole, self.choices = whole, choices
        self.examples: dict[tuple[str, ...], tuple[DictConfig, bytes]] = {}
        """By the words that set no number: a cell to set numbers in, and what it is in plain containers."""


KNOWN: dict[str, dict[tuple[str, ...], Alike]] = {}
"""What has been composed in this process, by what launcher=auto is, and by the overrides in common."""
GPT, FOR_TEXT = "distsgd.models.gpt", "optimizer=adamw_matrices"
"""A network that learns little with the optimisers which methods bring along, for images; and the one that it gets."""
BY_DEFINITION = ("plain_sgd", "signed_sgd", "inner_muon")
"""Optimisers that methods bring along and would be others without."""
MOST_ALIKE = 300
"""That are kept, of 100 KB each."""


def as_typed(overrides: Sequence[Override]) -> dict[str, str]:
    """What was typed, by what Hydra's sweeper makes of it: 2024_123, which is a name, becomes 2024123."""
    plain = [each for each in overrides if not each.is_sweep_override()]
    return {f"{each.get_key_element()}={each.get_value_element_as_str()}": str(each.input_line) for each in plain}


def refuse_empty(overrides: Sequence[Override]) -> None:
    """
    Raises:
        ConfigError: a sweep has no values, so that nothing would be run.
    """
    for each in overrides:
        if each.is_sweep_override() and next(each.sweep_string_iterator(), None) is None:
            raise ConfigError(
                f"{each.input_line}: matches nothing, so that there is nothing to run; --help lists options"
            )


def chosen(word: str, known: Sequence[str]) -> list[str]:
    """The names that a word key=value chooses, however many and however typed: a,b choice(a,b) glob(a*) 'a'."""
    [override] = OverridesParser.create().parse_overrides([word])
    value = override.value()
    if isinstance(value, Glob):
        return list(value.filter([*known]))
    found = override.sweep_iterator() if override.is_sweep_override() else [value]
    return [each.text if isinstance(each, QuotedString) else str(each) for each in found]


def cell_of(composed: DictConfig, choices: Choices, overrides: list[str]) -> ComposedCell:
    """What Hydra has composed, in plain containers, with numbers as they were meant.

    Raises:
        ConfigError: an unknown key, a value out of range.
    """
    return checked(_plain(composed, choices, overrides), overrides), overrides


def _plain(composed: DictConfig, choices: Choices, overrides: list[str]) -> Composed:
    yaml_numbers.put_back(composed, overrides)
    yaml_numbers.without_quotes(composed)
    hydra_errors.check_keys(composed)
    return plain(composed, choices)


@lru_cache(maxsize=4096)
def _parsed(word: str) -> Override:
    if (number := re.fullmatch("(.*=)([2-9]|[1-9][0-9]+)", word)) is not None:  # as one is read, of many seeds
        return replace(_parsed(f"{number[1]}1"), _value=int(number[2]), input_line=word)
    [override] = OverridesParser.create().parse_overrides([word])
    return override


class Composer:
    """Composes cells, and remembers what it has loaded.

    Args:
        loader: Hydra's.
        alike: what is known of cells already, by the overrides that they have in common.
    """

    def __init__(self, loader: Any, alike: dict[tuple[str, ...], Alike]) -> None:
        self.loader, self.alike = loader, alike
        self._is_group = lru_cache(maxsize=None)(loader.repository.group_exists)

    def line(self, overrides: list[str]) -> Iterator[ComposedCell]:
        """The cells of what would be typed behind `run-experiment -m`.

        Raises:
            ConfigError: see `cell_of`; and Hydra's own errors.
        """
        parsed = OverridesParser.create(config_loader=self.loader).parse_overrides(overrides)
        refuse_empty(parsed)
        [jobs] = BasicSweeper.split_arguments(parsed, None)
        typed = as_typed(parsed)
        for job in jobs:
            yield self._cell([_parsed(typed.get(word, word)) for word in job])

    def _cell(self, overrides: list[Override]) -> ComposedCell:
        plain = [each for each in overrides if self._is_plain(each)]
        rest = [each for each in overrides if each not in plain]
        if any(_overlap(one, another) for one in plain for another in rest if not self._chooses(another)):
            plain, rest = [], overrides  # their order counts
        key = tuple(str(each.input_line) for each in rest)
        if key not in self.alike:
            if len(self.alike) >= MOST_ALIKE:
                self.alike.clear()
            self.alike[key] = self._compose([*key])
        typed = [str(each.input_line) for each in overrides if not each.is_hydra_override()]
        return self._with(plain, self.alike[key], typed)

    def _with(self, values: list[Override], alike: Alike, typed: list[str]) -> ComposedCell:
        """A cell with these values set: in a copy of one that differs from it in numbers alone, where there is one."""
        numbers = [each for each in values if _is_number(each)]
        words = tuple(str(each.key_or_group if each in numbers else each.input_line) for each in values)
        if words in alike.examples:
            example, frozen = alike.examples[words]
            self.loader._apply_overrides_to_config(numbers, example)
            config: Composed = pickle.loads(frozen)
            for each in numbers:
                group, _, name = each.key_or_group.rpartition(".")
                (select(config, group) if group else config)[name] = OmegaConf.select(example, each.key_or_group)
            return checked(config, typed), typed
        composed = copy.deepcopy(alike.whole)
        self.loader._apply_overrides_to_config(values, composed)
        config = _plain(composed, alike.choices, typed)
        if all(has(config, each.key_or_group) for each in numbers) and not _refers(composed):
            alike.examples[words] = composed, pickle.dumps(config)
        return checked(config, typed), typed

    def _compose(self, overrides: list[str]) -> Alike:
        whole = self.loader.load_configuration("config", overrides, run_mode=RunMode.RUN)
        if whole.model.get("_target_") == GPT and self._has_an_optimizer_of_images(overrides):
            whole = self.loader.load_configuration("config", [*overrides, FOR_TEXT], run_mode=RunMode.RUN)
        choices = dict(whole.hydra.runtime.choices)
        with open_dict(whole):
            del whole["hydra"]
        return Alike(whole, choices)

    def _has_an_optimizer_of_images(self, overrides: list[str]) -> bool:
        """Whether neither the command nor a preset has chosen an optimiser, but at most the method.

        Methods that are defined by their optimiser keep it.
        """
        asked = self.loader.compute_defaults_list("config", overrides, RunMode.RUN).overrides
        if (choice := asked.override_metadata.get("optimizer")) is None:
            return True
        by_method = str(choice.containing_config_path).startswith("algorithm/")
        return by_method and asked.override_choices["optimizer"] not in BY_DEFINITION

    def _chooses(self, override: Override) -> bool:
        """Whether an override is the choice of a group's option."""
        return isinstance(override.value(), str) and self._is_group(override.key_or_group)

    def _is_plain(self, override: Override) -> bool:
        """Whether an override sets a key to a value, whatever the key's value was."""
        if override.is_add() or override.is_force_add() or override.is_delete() or override.is_hydra_override():
            return False
        single = isinstance(override.value(), str | int | float | bool | list | None)
        return single and override.package is None and not self._is_group(override.key_or_group)


def _is_number(override: Override) -> bool:
    """Whether a plain value is a number that reads the same everywhere: see `runner.yaml_numbers`."""
    typed = str(override.input_line).partition("=")[2]
    return isinstance(override.value(), int | float) and "_" not in typed


def _refers(config: DictConfig) -> bool:
    """Whether a value in it depends on another, as ${nodes} does."""
    return "${" in repr(OmegaConf.to_container(config, resolve=False))


def _overlap(one: Override, another: Override) -> bool:
    """Whether one of two overrides is of a key inside the other's, or of the same."""
    a, b = f"{one.key_or_group}.", f"{another.key_or_group}."
    return a.startswith(b) or b.startswith(a)
