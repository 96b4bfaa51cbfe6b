"""Render a paper's report as one self-contained HTML page."""

import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from matplotlib.figure import Figure

from distsgd.runner.report.figures import rendered
from distsgd.runner.report.formats import Table
from distsgd.runner.report.naming import as_read


@dataclass(frozen=True)
class Picture:
    uri: str  # holds the SVG itself
    alt: str


@dataclass(frozen=True)
class Section:
    """What the page shows of one study."""

    anchor: str
    title: str
    source: str
    command: str
    notes: Sequence[str] = ()
    deviations: Sequence[str] = ()
    table: Table | None = None
    figures: Sequence[Picture] = ()
    unfinished: str = ""  # says how many runs are missing
    unread: Sequence[str] = ()  # messages about unreadable runs


@dataclass(frozen=True)
class Page:
    """The values that fill in page.html.j2."""

    title: str
    paper: str
    scale: str
    setting: str  # describes scale=paper
    claims: Sequence[Any]
    sections: Sequence[Section]
    published: Table | None
    environment: Sequence[str]
    costs: Mapping[str, str]  # labels of the costs under which the claims were judged
    costs_note: str
    systems: Table | None  # the paper's system and today's, with sources
    maps: Mapping[str, Picture]  # by claim

    def html(self) -> str:
        loader = FileSystemLoader(Path(__file__).parent)
        templates = Environment(loader=loader, autoescape=True, undefined=StrictUndefined, trim_blocks=True)
        return templates.get_template("page.html.j2").render(vars(self))


def picture(figure: Figure) -> Picture:
    """Return the figure as an inline SVG with its alternative text."""
    svg = rendered(figure, "svg", **{"svg.fonttype": "path"})  # the reader may lack our font
    uri = f"data:image/svg+xml;base64,{base64.b64encode(svg).decode()}"
    return Picture(uri, as_read(figure.get_suptitle()).replace("\n", " "))
