"""Ends the evaluations of a script with its own loop on an added machine, once the first machine trains on."""

from collections.abc import Collection, Iterable, Iterator
from typing import Any

import torch
from torch import nn

from distsgd.integrations.elastic.sources import stop_reading
from distsgd.integrations.script_loop import shortening
from distsgd.integrations.script_loop.script_values import ScriptValues
from distsgd.integrations.split.passes import Passes
from distsgd.participant.plan import Phase


class Evaluations:
    """Those of one training. After one that has ended early, the script gets the first machine's best scores."""

    def __init__(self, passes: Passes, values: ScriptValues) -> None:
        self.passes = passes
        self.values = values
        self._was_short = False  # one since the last step

    def batches(self, loader: Any, batches: Iterable[Any], models: Collection[nn.Module]) -> Iterator[Any]:
        """A pass over the training data may prepare the next epoch, so that is never shortened."""
        passes = self.passes
        is_other_data = getattr(loader, "dataset", None) is not getattr(passes.data.loader, "dataset", None)
        for number, batch in enumerate(batches):
            is_between_steps = passes.participant.phase in (Phase.BETWEEN_STEPS, Phase.BEHIND)
            is_needless = number and is_other_data and is_between_steps and passes.split.is_behind
            is_training = torch.is_grad_enabled() and any(each.training for each in models)
            if is_needless and not is_training and shortening.is_allowed():
                self._shorten(loader)
                return
            yield batch

    def _shorten(self, loader: Any) -> None:
        """Like a replayed one, this evaluation looks like the script's first. So it stops no training."""
        self._was_short = True
        stop_reading(loader)
        shortening.note(self.passes.participant)
        self.values.reset()
        if self.passes.participant.phase is not Phase.BEHIND:  # a check follows its replay anyway
            self.passes.split.note_short_evaluation()

    def before_step(self) -> None:
        self.passes.split.send_scores(self.values.scores)

    def begin_step(self) -> None:
        if self._was_short and (scores := self.passes.split.scores_of_first):
            self.values.take(scores)
        self._was_short = False
