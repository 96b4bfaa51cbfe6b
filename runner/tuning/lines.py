"""Turns the command lines of a search into runs."""

from collections.abc import Sequence
from dataclasses import dataclass

from distsgd.runner.configuration import one_machine
from distsgd.runner.configuration.compose import compose_all, naming
from distsgd.runner.configuration.resolve import Resolver
from distsgd.runner.configuration.same_version import require_same
from distsgd.runner.configuration.tuning import make_provisional
from distsgd.runner.configuration.typed import key_of, without_folders
from distsgd.runner.schema import Cell, Config

Line = list[str]


@dataclass(frozen=True)
class Lines:
    """What the lines of one command share: its typed `words`, and whether it has --baseline."""

    words: Sequence[str]
    has_baseline: bool = False

    def runs(self, lines: Sequence[tuple[Cell, Line]]) -> list[Cell]:
        """Compose and resolve the lines. Each comes with the provisional run that it stands for.

        Raise a `ConfigError` if the line of a provisional run no longer gives that run.
        """
        cells = self._resolved([(origin, line) for (origin, _), line in lines])
        origins = [*{tuple(words): (config, words) for (config, words), _ in lines}.values()]
        for (before, _), (now, _) in zip(origins, self._resolved(origins), strict=True):
            require_same(before, now)
        return cells

    def _resolved(self, lines: Sequence[tuple[Config, Line]]) -> list[Cell]:
        words, folders = without_folders(self.words)
        shared = [word for word in words if key_of(word).startswith("hydra")]
        shared += [f"--config-dir={folder}" for folder in folders]
        composed = compose_all([[*line, *shared] for _, line in lines])
        resolve = Resolver()
        cells = []
        for (origin, _), [(config, overrides)] in zip(lines, composed, strict=True):
            make_provisional(config)
            config["save_model"] = origin.save_model and not config.tuning.trial
            if self.has_baseline and origin.algorithm == one_machine.METHOD:
                one_machine.without_method(config)
            with naming(overrides):
                cells.append((resolve(config), overrides))
        return cells
