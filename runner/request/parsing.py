"""Parse what people type into a `Request`, and divide a request into the lines of its studies."""

from collections.abc import Sequence
from dataclasses import replace

from distsgd.runner.errors import require
from distsgd.runner.report.sizes import parse_size
from distsgd.runner.request import catalogue
from distsgd.runner.request.request import Request, Setting
from distsgd.runner.request.short_names import in_full
from distsgd.runner.request.typed import settings


def parse(arguments: Sequence[str]) -> Request:
    """Read the command line of `run-experiment`. The keys of the result are in full."""
    words, where, size = [], [], None
    rest = (word for word in arguments if word != "--baseline")
    for word in rest:
        flag, is_joined, value = word.partition("=")
        if flag not in ("--where", "--size"):
            words.append(word)
            continue
        value = value if is_joined else next(rest, "")
        if flag == "--size":
            size = parse_size(value)
        else:
            require("=" in value, flag, value, "must be key=value", "write for example --where nodes=4,8")
            where.append(Setting.of(value))
    request = replace(Request.of(settings(words)), baseline="--baseline" in arguments, where=tuple(where), size=size)
    return with_full_keys(request)


def parse_settings(arguments: Sequence[str]) -> Request:
    """Read the settings of a command that takes no study."""
    return in_full(Request.of(settings(arguments)))


def with_full_keys(request: Request) -> Request:
    return in_full(request, all_lines)


def studies_of(request: Request) -> list[tuple[catalogue.Study, str]]:
    """Return the studies that a request asks for, each with its scale, and refuse the flags that do not fit."""
    if studies := catalogue.asked(request):
        require(not request.baseline, "--baseline", ..., "a study lists its own runs", "leave the flag out")
        shows_config = any(flag.partition("=")[0] in ("--cfg", "-c") for flag in request.flags)
        require(not shows_config, "--cfg", ..., "a study is several runs", "use dry_run=true to list them")
        return studies
    for flag, value in {"--where": request.where, "--size": request.size}.items():
        remedy = f"add one, such as experiment=sgp/scaling, or give {flag} to `experiments plot`"
        require(not value, flag, ..., "needs a study", remedy)
    return []


def all_lines(request: Request) -> list[Request]:
    """Return the lines of the studies that a request asks for, or else the request itself."""
    return [line for study, scale in catalogue.asked(request) for line in lines_of(study, scale, request)] or [request]


def lines_of(study: catalogue.Study, scale: str, request: Request) -> list[Request]:
    """Return the lines of a study. Those of a user may have short names of keys."""
    lines = catalogue.expand(study, scale, request)
    return [*map(in_full, lines)] if study.folders else lines
