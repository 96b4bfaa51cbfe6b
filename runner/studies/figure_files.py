"""Write a study's figure as pictures, with its caption in a text file."""

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from distsgd.runner.report.figures import save

if TYPE_CHECKING:
    from matplotlib.figure import Figure


def save_figure(
    figure: "Figure", stem: Path, size: tuple[float, float] | None = None, suffixes: Sequence[str] = (".png", ".pdf")
) -> list[Path]:
    """Write `<stem><suffix>` for each suffix, and the caption to `<stem>.txt`. Return the paths in that order.

    A PDF, and any picture with a `size` in inches, is for a paper, so it shows neither title nor caption. A figure that
    does not fit gets the room it needs, with a note on stderr. `figure` itself does not change.
    """
    from distsgd.runner.report.finishing import for_a_paper, whole_caption

    caption = whole_caption(figure)
    bare = for_a_paper(figure, size) if size or ".pdf" in suffixes else figure
    width, height = bare.get_size_inches()
    if size and (width, height) != size:
        note = f"{stem.name} does not fit into --size {size[0]:g}x{size[1]:g}, so it has {width:g}x{height:g} inches."
        print(note, file=sys.stderr)
    pictures = [Path(f"{stem}{suffix}") for suffix in suffixes]
    for path in pictures:
        save(bare if size or path.suffix == ".pdf" else figure, path, caption)
    text = Path(f"{stem}.txt")
    text.write_text(f"{caption}\n", encoding="utf-8")
    return [*pictures, text]
