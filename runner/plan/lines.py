"""Plans the lines of a search."""

from collections.abc import Sequence

from distsgd.runner.configuration.same_version import require_same
from distsgd.runner.configuration.tuning import make_provisional
from distsgd.runner.plan import one_machine
from distsgd.runner.plan.planned_run import PlannedRun, resolved
from distsgd.runner.request.compose import compose_all
from distsgd.runner.request.request import Request
from distsgd.runner.settings.schema import Config


def plan_lines(request: Request, lines: Sequence[tuple[PlannedRun, Request]]) -> list[PlannedRun]:
    """Compose and resolve lines that the search of a request has made. Each comes with its provisional run.

    Raise a `ConfigError` if the settings of a provisional run no longer give that run.
    """
    runs = _planned(request, [(origin.config, line) for origin, line in lines])
    origins = [*{origin.settings: origin for origin, _ in lines}.values()]
    for before, now in zip(origins, _planned(request, origins), strict=True):
        require_same(before.config, now.config)
    return runs


def _planned(request: Request, lines: Sequence[tuple[Config, Request]]) -> list[PlannedRun]:
    shared = Request(tuple(each for each in request if each.key.startswith("hydra")), request.folders)
    composed = [run for [run] in compose_all([line + shared for _, line in lines])]
    for (origin, _), (config, _) in zip(lines, composed, strict=True):
        make_provisional(config)
        config["save_model"] = origin.save_model and not config.tuning.trial
        if request.baseline and origin.algorithm == one_machine.METHOD:
            one_machine.without_method(config)
    return resolved(composed, name_line=True)
