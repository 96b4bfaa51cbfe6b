"""Recognises copies of runs in a results folder."""

from collections import defaultdict

from distsgd.runner.runs.run import Run


def without_copies(runs: list[Run]) -> list[Run]:
    """Count each run once despite backups and links, and add a notice for each folder of copies.

    The original lies below its own experiment or algorithm. If there is no original, the most advanced copy counts.
    """
    by_identity, copies = defaultdict(list), defaultdict(list)
    for run in runs:
        if run.readable:
            by_identity[run.identity].append(run)
    for same in (each for each in by_identity.values() if len(each) > 1):
        originals = [run for run in same if run.group == (run.values.get("experiment") or run.values.get("algorithm"))]
        originals = originals or [max(same, key=lambda run: (run.summary is not None, str(run.state.get("updated"))))]
        for run in same:
            if run not in originals:
                copies[run.folder.parent, run.group, originals[0].folder.parent].append(run.folder)
    skipped = {folder for folders in copies.values() for folder in folders}
    runs = [run for run in runs if run.folder not in skipped]
    for (place, group, home), folders in sorted(copies.items()):
        several = f"{place}: {len(folders)} runs in it are copies of those in {home}"
        problem = several if len(folders) > 1 else f"{folders[0]}: is a copy of the run in {home}"
        runs.append(Run(place, group, "foreign", problem=problem))
    return runs
