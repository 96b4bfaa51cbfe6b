"""`experiments report`: a paper's claims, tables and figures as one page."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from distsgd.runner.claims.assumptions import COSTS, COSTS_NOTE
from distsgd.runner.commands.options import ResultsDir, is_folder, option, output_option, put, say, settled, user_errors
from distsgd.runner.errors import require
from distsgd.runner.machine.memory import seldom_collecting
from distsgd.runner.report.formats import SUFFIXES, Table
from distsgd.runner.report.sizes import parse_size
from distsgd.runner.request import catalogue
from distsgd.runner.request.file_format import ON_A_CLUSTER, SCALES
from distsgd.runner.runs.archives import kept_beside
from distsgd.runner.runs.files import read_json
from distsgd.runner.runs.finding import finished, of_preset
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.order import unknown_name
from distsgd.runner.runs.run import Run
from distsgd.runner.studies import missing
lazy from distsgd.runner.claims.published import beside_measured, systems_of
lazy from distsgd.runner.claims.register import judge
lazy from distsgd.runner.report import maps
lazy from distsgd.runner.report.page import Page, Section, picture
lazy from distsgd.runner.studies.deviations import deviations_of, paper_setting
lazy from distsgd.runner.studies.figure_files import save_figure, save_table
lazy from distsgd.runner.studies.presentation import figures_of, table_of
lazy from distsgd.runner.studies.setups import ClusterRuns
lazy from distsgd.runner.studies.study_runs import cells_of, deviation_notes, found

Export = Callable[[str, Table, list[tuple[str, Any]]], None]  # takes a study's name, table and named figures
TITLES = {
    "sgp": "Stochastic Gradient Push (Assran et al. 2019)",
    "gossip": "How to scale distributed deep learning? (Jin et al. 2016)",
    "hier_avg": "Hier-AVG (Zhou & Cong 2019)",
    "sasgd": "SASGD (Cong, Bhardwaj, Feng 2017)",
    "slowmo": "SlowMo (Wang et al. 2020)",
    "diloco": "DiLoCo (Douillard et al. 2023)",
}


@user_errors()
def report(
    paper: Annotated[str, typer.Argument(help=f"One of {', '.join(TITLES)}.", show_default=False)],
    scale: Annotated[str, typer.Option(help=f"Which runs to use: {', '.join(SCALES)}.")] = "virtual",
    output: Annotated[Path | None, output_option("results/reports/<paper>-<scale>.html")] = None,
    files: Annotated[Path | None, option("Also write each table and figure to this folder, in every format.")] = None,
    results_dir: ResultsDir = Path("results"),
    size: Annotated[
        str | None, option("The size of the figures in --files, in inches: 3.3x2.4.", metavar="WxH")
    ] = None,
) -> None:
    """Write an HTML page that tests a paper's claims.

    It uses your runs in results/runs. Missing runs come from results/showcase, or from those shipped with distsgd.
    --scale paper shows the runs on your cluster, with those of scale=timing, and how they differ from the paper.
    """
    is_folder(results_dir)
    for key, value, allowed in (("paper", paper, TITLES), ("--scale", scale, SCALES)):
        if value not in allowed:
            raise unknown_name(key, value, allowed)
    path = output or results_dir / "reports" / f"{paper}-{scale}.html"
    require(path.suffix in (".html", ".htm"), "--output", path, "must end in .html", "print the page to get a PDF")
    require(files or size is None, "--size", size, "needs a folder for the figures", "add --files figures")
    export = partial(write, files, size=None if size is None else parse_size(size)) if files else None
    real = [run for each in ON_A_CLUSTER for run in of_preset(f"{paper}/{each}", [results_dir])[0].values()]
    if scale in ON_A_CLUSTER:
        settled(real)
    elif real:
        say(f"This page leaves out your {len(real)} runs of the paper's own setting. Add --scale paper for those.")
    with seldom_collecting():
        put(page_of(paper, scale, results_dir, export), path)


def page_of(paper: str, scale: str, results_dir: Path, export: Export | None) -> str:
    """Return the paper's page as HTML. Pass each study's table and figures to `export`."""
    studies = catalogue.of_paper(paper)
    scales = sorted({each for study in studies for each in study.lines})
    require(scale in scales, "--scale", scale, f"{paper} has the scales {', '.join(scales)}")
    studies = sorted((study for study in studies if scale in study.lines), key=lambda study: not study.in_paper)
    places = [results_dir, kept_beside(results_dir)]
    sections: list[Section] = []
    real = [ClusterRuns(paper, each, places) for each in {"paper": ON_A_CLUSTER, "timing": [scale]}.get(scale, ())]
    steps = len(studies) + 1  # each takes seconds
    for number, study in enumerate(studies, 1):
        say(f"[{number}/{steps}] {study.title}")
        sections += _on_cluster(study, real, export) if real else [_simulated(study, scale, places, export)]
    say(*(problem for runs in real for problem in runs.problems))
    say(*dict.fromkeys(problem for section in sections for problem in section.unread))
    for section in (section for section in sections if section.anchor in {study.stem for study in studies}):
        say(section.unfinished)
        if real and section.deviations:
            say(f"{section.anchor.replace('-', '/', 1)} differs from the paper in {', '.join(section.deviations)}.")
    say(f"[{steps}/{steps}] The claims")
    claims = judge(places, scale, paper)
    simulated = [claim for claim in claims if claim.by_system and not claim.is_real]
    regions = [region for claim in simulated if (region := maps.load(places[1], claim.id))]
    figures = {region.claim: maps.draw(region) for region in regions}
    systems = systems_of(paper)
    if export and systems:
        export(f"{paper}-sources", systems, [(f"{claim}-map", figure) for claim, figure in figures.items()])
    return Page(
        title=TITLES[paper],
        paper=paper,
        scale=scale,
        setting=paper_setting(paper),
        claims=claims,
        costs={cost: COSTS[cost] for claim in claims for cost in claim.by_cost},
        costs_note=COSTS_NOTE,
        systems=systems,
        maps={claim: picture(figure) for claim, figure in figures.items()},
        sections=sections,
        published=beside_measured(paper, scale, places),
        environment=environment(paper, scale, places),
    ).html()


def _simulated(study: catalogue.Study, scale: str, places: Sequence[Path], export: Export | None) -> Section:
    """Return what the page shows of one study, from the runs that have exactly its settings."""
    cells = cells_of(study, scale)
    runs, problems = found(cells, study.preset(scale), places, unfinished=True)
    section = _section(study, scale, runs, deviations_of(study, cells), export)
    lacking = len(cells) - sum(run.summary is not None for run in runs)
    unfinished = f"{study.name}: {lacking} of {len(cells)} runs have not finished." if lacking > 0 else ""
    return replace(section, unfinished=unfinished, unread=[*problems, *section.unread])


def _on_cluster(study: catalogue.Study, real: Sequence[ClusterRuns], export: Export | None) -> Iterator[Section]:
    """Yield a section for each setup that has results, the closest to the paper first."""
    setups = [(runs.scale, setup) for runs in real if runs.scale in study.lines for setup in runs.of_study(study)]
    setups.sort(key=lambda each: each[1].rank)
    for number, (scale, setup) in enumerate([each for each in setups if each[1].runs] or setups[:1], 1):
        suffix = f"-setup{number}" if number > 1 else ""
        runs = [*setup.runs, *(each.run for each in setup.missing if each.run)]
        section = _section(study, scale, runs, setup.deviations(study), export, suffix)
        yield replace(
            section,
            title=section.title + (f" (setup {number})" if suffix else ""),
            command=f"{section.command} {setup.added}".strip(),
            unfinished=missing.sentence(study.name, setup.missing, len(setup.runs)),
        )


def _section(
    study: catalogue.Study, scale: str, runs: list[Run], deviations: list[str], export: Export | None, suffix: str = ""
) -> Section:
    has_results = any(run.summary is not None for run in runs)
    notes = deviation_notes(deviations, runs) if scale in ON_A_CLUSTER else []
    figures, not_drawn = figures_of(study, scale, runs, notes) if has_results else ([], [])
    pictures = [picture(figure) for _, figure in figures]
    table = table_of(study, runs) if has_results else None
    if export and table:
        noted = replace(table, notes=[*table.notes, *notes])
        export(study.stem + suffix, noted, [(stem + suffix, figure) for stem, figure in figures])
    return Section(
        anchor=study.stem + suffix,
        title=study.title,
        source=study.source,
        command=f"run-experiment experiment={study.name} scale={scale}",
        notes=study.notes_at(scale),
        deviations=deviations,
        table=table,
        figures=pictures,
        unread=not_drawn,
    )


def write(
    folder: Path, name: str, table: Table, figures: list[tuple[str, Any]], size: tuple[float, float] | None = None
) -> None:
    save_table(table, folder / name, [*SUFFIXES])
    for stem, figure in figures:
        save_figure(figure, folder / stem, size, (".png", ".pdf", ".svg"))


def environment(paper: str, scale: str, places: Sequence[Path]) -> list[str]:
    """Describe the machines and versions that made the runs, and how long the showcase's runs took."""
    measured = [read_json(place / "measured" / f"{paper}-{scale}.json") or {} for place in places]
    lines = [f"{key}: {value}" for facts in measured for key, value in facts.items()]
    for run in finished(f"{paper}/{scale}", places)[0].values():
        if facts := read_json(RunFolder(run.folder).environment_file):
            machine = f"{facts.get('cpus')} cores, Python {facts.get('python')}, torch {facts.get('torch')}"
            lines.append(f"{machine}, commit {str(facts.get('commit'))[:12]}")
    return list(dict.fromkeys(lines))
