"""Render a paper's report as one self-contained HTML page."""

import base64
from pathlib import Path
from typing import Any

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from matplotlib.figure import Figure

from distsgd.runner.report.figures import rendered


def html(**content: Any) -> str:
    """Fill in page.html.j2. A missing value is an error."""
    loader = FileSystemLoader(Path(__file__).parent)
    templates = Environment(loader=loader, autoescape=True, undefined=StrictUndefined, trim_blocks=True)
    return templates.get_template("page.html.j2").render(content)


def picture(figure: Figure) -> dict[str, str]:
    """Return the figure as an inline SVG with its alternative text."""
    svg = rendered(figure, "svg", **{"svg.fonttype": "path"})  # the reader may lack our font
    uri = f"data:image/svg+xml;base64,{base64.b64encode(svg).decode()}"
    return {"uri": uri, "alt": figure.get_suptitle().replace("\n", " ")}
