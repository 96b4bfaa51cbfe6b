"""The tutorial's commands run as they are typed, and give what the page says. The one for SLURM is a dry run."""

import json
import re

import pandas as pd
import pytest
from commandline import type_in
from test_manual import ROOT, blocks
from test_readme import commands_in

pytestmark = pytest.mark.multiproc
PAGE = (ROOT / "docs/tutorial.md").read_text()
CHECK, EXPLORE, TUNE, DRAW, SUBMIT = filter(None, map(commands_in, blocks(r"\w*", PAGE)))


@pytest.fixture
def typed(tmp_path):
    [code] = blocks("python", PAGE)
    (tmp_path / "overshoot.py").write_text(code)

    def type_all(lines):
        for command, *words in lines:
            done = type_in(*words, cwd=tmp_path, command=command)
            assert done.status == 0, done.stdout + done.stderr
        return done.stdout

    return type_all


def summaries(folder):
    return [json.loads(path.read_text()) for path in folder.glob("runs/*/*/summary.json")]


def test_the_method_without_overshoot_is_dpsgd_on_both_runtimes(typed, tmp_path):
    typed(CHECK)
    losses = [each["loss_mean_model"] for each in summaries(tmp_path / "checked")]
    assert losses == pytest.approx([losses[0]] * 4, rel=1e-5)


@pytest.mark.slow
def test_the_largest_reach_leaves_the_largest_gap(typed, tmp_path):
    typed(EXPLORE)
    assert max(summaries(tmp_path / "explored"), key=lambda each: each["gap"])["variant"] == "reach=1.4"
    assert (tmp_path / "gap.pdf").exists()


@pytest.mark.slow
def test_the_comparison_gives_the_table_of_the_page_and_a_figure(typed, tmp_path):
    typed([*TUNE, *DRAW])
    [path] = tmp_path.glob("results/tables/*.csv")
    table = pd.read_csv(path)
    shown = re.findall(r"^\| [\w-]+ \| ([\d.]+) \|(.*)\| (\d+) ± (\d+) \|", PAGE, re.MULTILINE)
    rates, reaches, means, spreads = ([float(cell.strip() or 0) for cell in each] for each in zip(*shown, strict=True))
    assert ([*table.tuned_lr], [*table.tuned_reach.fillna(0)]) == (rates, reaches)
    assert [*100 * table.top1_mean, *100 * table.top1_std] == pytest.approx([*means, *spreads], abs=1)
    assert (tmp_path / "top1.pdf").exists()


@pytest.mark.slow
def test_the_same_command_makes_jobs_for_slurm(typed):
    [simulated], [submitted] = TUNE, SUBMIT
    assert submitted == [*simulated[:-1], "launcher=slurm", "launcher.partition=gpu", "gpus_per_node=1"]
    assert "#SBATCH --nodes=16" in typed([[*submitted, "dry_run=true"]])
