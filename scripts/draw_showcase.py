"""Redraw the tables and figures in results/showcase from its archived runs. This trains nothing.

It also writes each paper's report, with all its figures, into results/showcase/reports, which git ignores.
Run `python scripts/draw_showcase.py` for everything, or name the parts: `python scripts/draw_showcase.py sgp text`.
"""

import argparse
from pathlib import Path

from matplotlib.figure import Figure

from distsgd.runner import experiments
from distsgd.runner.commands.report import TITLES, page_of
from distsgd.runner.report.figures import save
from distsgd.runner.report.finishing import for_a_paper
from distsgd.runner.report.formats import Table, markdown
from distsgd.runner.request import catalogue
from distsgd.runner.studies.presentation import figures_of, table_of
from distsgd.runner.studies.study_runs import cells_of, found

SHOWCASE = Path("results/showcase")  # relative, because the pages print it
# These studies belong to no paper.
STUDIES = {"text": "text/methods", "questions": "questions/tuning"}
IN_README = "sgp-scaling-paper"  # the README has its caption
README_SIZE = 4.0, 2.8
SHORTER = {  # the names under which the manual links to some figures
    "text-methods-bandwidth=1.25e+8-loss-time": "text-methods-1gbit-loss-time",
    "sgp-scaling-cluster=sgp_2018-time_per_iteration-nodes": IN_README,
}


def export(name: str, table: Table, figures: list[tuple[str, Figure]]) -> None:
    """Replace the files that the showcase has. To add a file, create it empty first."""
    if (path := SHOWCASE / "tables" / f"{name}.md").exists():
        path.write_text(markdown(table), encoding="utf-8")
    for stem, figure in figures:
        stem = SHORTER.get(stem, stem)
        if (path := SHOWCASE / "figures" / f"{stem}.png").exists():
            save(for_a_paper(figure, README_SIZE) if stem == IN_README else figure, path)


def redraw(part: str) -> None:
    if part in TITLES:
        page = page_of(part, "virtual", SHOWCASE.parent, export)
        (SHOWCASE / "reports").mkdir(exist_ok=True)
        (SHOWCASE / "reports" / f"{part}.html").write_text(page, encoding="utf-8")
        return
    study = catalogue.load(STUDIES[part])
    runs, _ = found(cells_of(study, "virtual"), study.preset("virtual"), [SHOWCASE])
    export(study.stem, table_of(study, runs), figures_of(study, "virtual", runs)[0])
    if part == "text":
        experiments.table(
            "text/example_virtual",
            by="method,workers",
            values="loss,speedup_over_one,bytes_sent",
            sort="loss",
            output=SHOWCASE / "tables/text-example.md",
            results_dir=SHOWCASE,
        )


def main() -> None:
    known = [*TITLES, *STUDIES]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", default=known, help=f"any of {', '.join(known)}")
    parts = parser.parse_args().parts
    if unknown := set(parts) - set(known):
        parser.error(f"there is no {min(unknown)!r}; choose from {', '.join(known)}")
    for part in parts:
        print(part, flush=True)
        redraw(part)


if __name__ == "__main__":
    main()
