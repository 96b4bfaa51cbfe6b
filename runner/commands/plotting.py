"""`experiments plot`."""

import re
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from distsgd.runner.commands import options
from distsgd.runner.commands.options import option
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.report import figures, tables
from distsgd.runner.report.sizes import parse_size

Picture = StrEnum("Picture", ["png", "pdf", "svg"])
X = StrEnum("X", figures.X_AXES)  # type: ignore[misc]
Y = StrEnum("Y", list(figures.QUANTITIES))  # type: ignore[misc]
_LINE = 'Rename a legend entry, as in "sgp, 8 nodes=SGP". Repeat the option to set the order of the entries.'
_CAPTION = "Print the settings below the figure. They are always in the file's metadata."


@options.user_errors()
def plot(
    experiment: options.Experiment = None,
    where: options.Where = None,
    y: Annotated[Y | None, option("The y axis.", default="top1 or loss; time_per_iteration with --x nodes")] = None,
    x: Annotated[X | None, option("The x axis.", default="epoch and time, one panel each")] = None,
    ends: Annotated[bool, option("Show only the final score of each run, and connect the best.", "--ends")] = False,
    by: Annotated[str | None, option("The settings that define a line.", metavar="KEY,...", default=options.BY)] = None,
    picture: Annotated[Picture | None, option("The file format.", "--format", default="png, or from --output")] = None,
    output: Annotated[Path | None, options.output_option("results/figures/<name>.<format>")] = None,
    size: Annotated[str | None, option("The size in inches, such as 3.3x2.4.", metavar="WxH")] = None,
    title: Annotated[str | None, option('Replace the title, or remove it with "".')] = None,
    line: Annotated[list[str] | None, option(_LINE, metavar="LINE=NAME")] = None,
    xlim: Annotated[str | None, option("The range of the x axis, such as 0:50 or :50.", metavar="FROM:TO")] = None,
    ylim: Annotated[str | None, option("The range of the y axis.", metavar="FROM:TO")] = None,
    caption: Annotated[bool | None, option(_CAPTION, "--caption/--no-caption", default="on without --size")] = None,
    results_dir: options.ResultsDir = Path("results"),
) -> None:
    """Plot learning curves, scaling or staleness.

    Writes a figure and prints its path. Times that are not comparable, such as simulated and real ones, get separate
    panels. Example: experiments plot --y loss --x bytes_sent
    """
    if output:
        require(output.suffix[1:] in list(Picture), "--output", output, "must end in one of .png, .pdf, .svg")
        require(picture in (None, output.suffix[1:]), "--output", output, f"disagrees with --format {picture}")
    inches = None if size is None else parse_size(size)
    x_limits, y_limits = _parse_limits("--xlim", xlim), _parse_limits("--ylim", ylim)
    runs = options.read(results_dir, experiment, where)

    from distsgd.runner.report.finishing import Finish, finish

    figure, name, problems = figures.draw(runs, x=x, y=y, by=options.names_in(by), ends=ends)
    options.say(*problems, tables.left_out(runs))
    stem = re.sub(r"[^\w=.,]+", "-", "-".join([(experiment or "all").strip("/"), *(where or ()), name]))
    path = output or results_dir / "figures" / f"{stem}.{picture or 'png'}"
    changes = Finish(inches, title, line or (), x_limits, y_limits, size is None if caption is None else caption)
    figures.save(figure, path, caption=finish(figure, changes))
    typer.echo(path)


def _parse_limits(flag: str, text: str | None) -> tuple[float | None, float | None] | None:
    if text is None:
        return None
    try:
        low, high = (float(end) if end.strip() else None for end in text.split(":"))
    except ValueError:
        raise ConfigError(flag, text, "must be FROM:TO, such as 0:50, 80: or :50") from None
    return low, high
