"""Write a study's figure as pictures, with its caption in a text file."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from distsgd.runner.report.figures import save

if TYPE_CHECKING:
    from matplotlib.figure import Figure


def save_figure(
    figure: "Figure", stem: Path, size: tuple[float, float] | None = None, suffixes: Sequence[str] = (".png", ".pdf")
) -> list[Path]:
    """Write `<stem><suffix>` for each suffix, and the caption to `<stem>.txt`. Return the paths in that order."""
    from distsgd.runner.report.finishing import Finish, finish

    caption = finish(figure, Finish(size, has_caption=size is None)) if figure.legends else ""
    paths = [Path(f"{stem}{suffix}") for suffix in (*suffixes, ".txt")]
    for path in paths[:-1]:
        save(figure, path, caption)
    paths[-1].write_text(f"{caption}\n", encoding="utf-8")
    return paths
