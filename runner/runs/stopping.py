"""The rules by which an evaluation ends a run early: divergence, a target, or no progress."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

from distsgd.runner.runs.divergence import has_diverged
from distsgd.runner.runs.metrics import score_key
from distsgd.runner.settings.schema import Config

BLOWN_UP = 1e6  # times the first evaluation's loss; an overflow may come much later


@dataclass
class Progress:
    """The best score of a run so far, and the number of evaluations since. A loss is negated, so higher is better."""

    best: float = -math.inf
    evaluations_since: int = 0
    first_loss: float | None = None

    def ending(self, config: Config, scores: Mapping[str, Any]) -> Literal["rule", "growth"] | None:
        """Count an evaluation. Return why the run ends with it, if it does."""
        is_told = self.must_stop(config, scores)
        return "growth" if self.has_blown_up(config, scores) else "rule" if is_told else None

    def must_stop(self, config: Config, scores: Mapping[str, Any]) -> bool:
        """Count an evaluation, and return whether a rule ends the run."""
        rules = config.evaluation
        if rules.stop_diverged and has_diverged(scores):
            return True
        if rules.stop_at is None and rules.patience is None:
            return False
        sign = -1 if config.judged_by == "loss" else 1
        value = scores.get(score_key(config.judged_by, config.evaluated_model))
        score = -math.inf if value is None else sign * value
        self.evaluations_since = 0 if score > self.best else self.evaluations_since + 1
        self.best = max(self.best, score)
        is_reached = rules.stop_at is not None and score >= sign * rules.stop_at
        return is_reached or self.evaluations_since == rules.patience

    def has_blown_up(self, config: Config, scores: Mapping[str, Any]) -> bool:
        """Return whether a tuning run's loss has grown so much that it counts as diverged."""
        loss = scores.get(score_key("loss", config.evaluated_model)) if config.tuning.trial else None
        self.first_loss = self.first_loss or loss
        return bool(loss and self.first_loss and loss > BLOWN_UP * self.first_loss)
