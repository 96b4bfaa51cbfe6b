"""TRL's trainers append metrics of each batch to lists, and count its tokens. Both must cover all machines' samples."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from distsgd.integrations.patching import patched
from distsgd.integrations.split.passes import Passes

TOKENS = "num_tokens"


class TrlLogs:
    """Those of one training. Any other trainer has none."""

    def __init__(self, trainer: Any, passes: Passes) -> None:
        self.trainer = trainer
        self.passes = passes
        self._has_lists = "train" in vars(trainer).get("_metrics", ())
        self._held: dict[str, list[float]] | None = None
        passes.options.has_logs = self._has_lists and "_total_train_tokens" in vars(trainer)  # GRPO lacks that
        passes.options.logged += ["the metrics that TRL adds to the log"] * ("_metrics" in vars(trainer))

    @contextmanager
    def around_pass(self) -> Iterator[None]:
        if not (self._has_lists and self.passes.holds_logs):
            yield
            return
        self._held = defaultdict(list)
        lists = self.trainer._metrics | {"train": self._held}
        with patched(self.trainer, {"_metrics": lists, "_total_train_tokens": 0}):
            yield
            self.note()
        self._held = None

    def note(self) -> None:
        """Give the pass what it has logged so far. Each process has counted the tokens of its whole machine."""
        if self._held is not None and (current := self.passes.current):
            current.values |= {name: sum(each) / len(each) for name, each in self._held.items()}
            current.values[TOKENS] = self.trainer._total_train_tokens / self.trainer.args.world_size

    def log_whole_batches(self) -> None:
        """Call this once the step is complete."""
        trainer = self.trainer
        for logs in self.passes.split.whole_logs():
            for name, value in logs.values.items():
                trainer._metrics["train"][name].append(value)
            trainer._total_train_tokens += round(logs.values[TOKENS])
            trainer._metrics["train"][TOKENS] = [trainer._total_train_tokens]
