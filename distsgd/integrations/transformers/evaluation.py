"""A `Trainer`'s evaluations under a split batch. Added machines compute some batches, and get the metrics."""

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from transformers.trainer_utils import EvalLoopOutput

from distsgd.integrations.elastic.sources import length_of, stop_reading
from distsgd.integrations.patching import patched
from distsgd.integrations.split.evaluation import Evaluation
from distsgd.split_batch.split import Split

LIBRARIES = "transformers", "trl"


class DoneError(Exception):
    """This added machine has no more batches to compute."""


def needs_only_metrics(trainer: Any) -> bool:
    """A subclass may go on with the predictions, and a function for metrics by batch keeps its sums until the last."""
    methods = type(trainer).evaluate, type(trainer).evaluation_loop
    is_usual = all(each.__module__.partition(".")[0] in LIBRARIES for each in methods)
    return is_usual and not trainer.args.batch_eval_metrics


def evaluate_together(trainer: Any, split: Split, loader: Any, evaluate: Callable[[], Any]) -> Any:
    """Return the output of `evaluate`, which goes through this loader."""
    evaluation = Evaluation(split, length_of(loader) or 0)
    output = None
    step = partial(_prediction_step, trainer, evaluation, trainer.prediction_step)
    with suppress(DoneError), patched(trainer, {"prediction_step": step}):
        output = None if evaluation.is_done else evaluate()
    if not evaluation.is_added:
        assert output is not None
        split.value_of_first(_as_json([output.metrics, output.num_samples]))
        return output
    stop_reading(loader)
    if (found := split.value_of_first(None)) is None:  # the first machine is lost, or has unusual metrics
        return evaluate()
    return EvalLoopOutput(None, None, *found)


def _as_json(value: Any) -> Any:
    """Return None if that is impossible."""
    with suppress(TypeError, AttributeError):
        return json.loads(json.dumps(value, default=lambda each: each.tolist()))
    return None


def _prediction_step(
    trainer: Any, evaluation: Evaluation, step: Callable[..., Any], model: Any, inputs: Any, *rest: Any, **options: Any
) -> Any:
    outputs = None, None, None
    if evaluation.begin_batch():
        logs = vars(trainer).get("_metrics", {}).get("eval", {})  # TRL's
        compute = partial(_with_new_logs, logs, partial(step, model, inputs, *rest, **options))
        outputs, new_logs = evaluation.result(compute, inputs, [trainer, *model.modules()])
        for key, values in new_logs.items():
            logs[key] += values
    if evaluation.is_done:
        raise DoneError
    return outputs


def _with_new_logs(logs: dict[str, list[float]], step: Callable[[], Any]) -> tuple[Any, dict[str, list[float]]]:
    """Take what the step appends out of the logs. It replaces the count of the training's tokens instead."""
    before = {key: len(each) for key, each in logs.items()}
    outputs = step()
    new = {key: each[before.get(key, 0) :] for key, each in sorted(logs.items()) if key != "num_tokens"}
    for key in new:
        del logs[key][before.get(key, 0) :]
    return outputs, new
