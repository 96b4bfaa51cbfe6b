"""Archive the finished runs of a paper's studies in results/showcase.

    python scripts/showcase.py sgp virtual

results/showcase/measured/<paper>-<scale>.json records how long the runs took, and on which machine. To add a
study without repeating the others, first unpack the kept runs into results/runs. Those are not timed again.
`experiments claims` then finds the runs. So do `experiments table` and `plot` with `--results-dir results/showcase`.
"""

import argparse
import json
from collections.abc import Sequence
from pathlib import Path

from distsgd.runner.request import catalogue
from distsgd.runner.request.file_format import SCALES
from distsgd.runner.runs import archives
from distsgd.runner.runs.run import Run
from distsgd.runner.studies.study_runs import cells_of, found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("paper")
    parser.add_argument("scale", choices=SCALES)
    parser.add_argument("--only-time", action="store_true", help="record only the time, and archive no runs")
    parser.add_argument("--results-dir", type=Path, default=Path("results"))
    parser.add_argument("--showcase", type=Path, default=Path("results/showcase"))
    arguments = parser.parse_args()
    known = [study for study in map(catalogue.load, catalogue.names()) if study.paper == arguments.paper]
    every = [study for study in known if arguments.scale in study.lines]
    if not every:
        raise SystemExit(f"{arguments.paper} has no study at scale={arguments.scale}")
    kept: dict[str, dict[str, Run]] = {}  # by preset and identity
    for study in every:
        preset = study.preset(arguments.scale)
        cells = cells_of(study, arguments.scale)
        runs, _ = found(cells, preset, [arguments.results_dir])
        print(f"{study.name}: {len(runs)} of {len(cells)} runs")
        if len(runs) < len(cells):
            missing = f"run-experiment experiment={study.name} scale={arguments.scale}"
            raise SystemExit(f"{study.name} has not finished in {arguments.results_dir}, nothing is kept: {missing}")
        kept.setdefault(preset, {}).update({run.identity: run for run in runs})
    facts = measured([run for runs in kept.values() for run in runs.values()])
    for preset, these in kept.items() if not arguments.only_time else ():
        archive = archives.archive_of(arguments.showcase / "runs" / preset)
        fresh = archive.with_name(f".{archive.name}")  # the showcase keeps only the runs of today's studies
        fresh.unlink(missing_ok=True)
        archives.write(fresh, arguments.results_dir / "runs" / preset, [run.folder for run in these.values()])
        fresh.replace(archive)
    record = arguments.showcase / "measured" / f"{arguments.paper}-{arguments.scale}.json"
    record.parent.mkdir(parents=True, exist_ok=True)
    record.write_text(json.dumps(facts, indent=2) + "\n")


def measured(runs: Sequence[Run]) -> dict[str, str]:
    """Describe how long these runs took, and on which machine. Composing and plotting are not counted."""
    made = [run.folder for run in runs if (run.folder / "log").exists()]  # archives leave it out
    if not made:
        raise SystemExit("all of these runs were unpacked from an archive, so there is nothing new to keep")
    environments = [json.loads((folder / "environment.json").read_text()) for folder in made]
    times = sorted([(each / name).stat().st_mtime for name in ("environment.json", "summary.json")] for each in made)
    at_once = max(sum(begun <= moment < ended for begun, ended in times) for moment, _ in times)
    busy_s = until = 0.0  # the time during which at least one run was active
    for begun, ended in times:
        busy_s += max(0.0, ended - max(begun, until))
        until = max(until, ended)

    def every(key: str) -> str:
        return ", ".join(sorted({str(each[key]) for each in environments}))

    timed = "all runs" if len(made) == len(runs) else f"{len(made)} of them"
    return {
        "runs": str(len(runs)),
        f"time of {timed}": f"{busy_s / 60:.1f} minutes, up to {at_once} side by side",
        "cores": every("cpus"),
        "Python": every("python"),
        "torch": every("torch"),
        "platform": every("platform"),
    }


if __name__ == "__main__":
    main()
