"""The manual's examples run from outside the checkout, and its links work."""

from __future__ import annotations

import json
import re
import runpy
import shlex
from pathlib import Path

import pytest
from commandline import type_in

ROOT = Path(__file__).parent.parent
DETAILS = [page for page in sorted(ROOT.glob("results/*/*.md")) if "[The manual](" in page.read_text()]
PAGES = [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").glob("*.md")), *DETAILS]
README, EXTENDING = (ROOT / "README.md").read_text(), (ROOT / "docs/extending.md").read_text()


def blocks(language: str, text: str) -> list[str]:
    """The blocks of code in a language."""
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def summary(typed: str, folder: Path, epochs: int = 2) -> dict[str, object]:
    """Run a command from the manual in a folder with the example files, and return the run's summary."""
    command, *words = shlex.split(typed)
    done = type_in(*words, "device=cpu", f"epochs={epochs}", cwd=folder, command=command)
    assert done.status == 0, done.stdout + done.stderr
    [path] = (folder / "results/runs").glob("*/*/summary.json")
    found: dict[str, object] = json.loads(path.read_text())
    return found


@pytest.mark.multiproc
@pytest.mark.parametrize("named", [False, True], ids=["by its class", "by its file"])
def test_the_example_algorithm_runs_from_outside_the_checkout(named: bool, tmp_path: Path) -> None:
    [code] = [block for block in blocks("python", EXTENDING) if "class PeriodicAveraging" in block]
    assert len([line for line in code.splitlines() if line.strip()]) <= 20
    (tmp_path / "periodic_averaging.py").write_text(code)
    (tmp_path / "conf/algorithm").mkdir(parents=True)
    (tmp_path / "conf/algorithm/periodic_averaging.yaml").write_text(blocks("yaml", EXTENDING)[0])
    [typed] = re.findall(
        "run-experiment algorithm=periodic_averaging .* conf"
        if named
        else "run-experiment algorithm=periodic_averaging:.*",
        EXTENDING,
    )
    result = summary(typed, tmp_path)
    assert result["top1_mean_model"] > 0.5
    name = "periodic_averaging" if named else "periodic_averaging.PeriodicAveraging"
    assert (result["algorithm"], result["variant"]) == (name, "H=4")


@pytest.mark.multiproc
def test_the_other_examples_run_together(tmp_path: Path) -> None:
    for code in blocks("python", EXTENDING):
        if file := re.match(r'"""(\w+\.py)"""', code):
            (tmp_path / file[1]).write_text(code)
    [typed] = re.findall(r"run-experiment .*mydata:bright.*", EXTENDING)
    result = summary(typed, tmp_path, epochs=10)
    assert result["top1_mean_model"] > 0.8
    names = {key: result[key] for key in ("model", "dataset", "topology", "schedule")}
    assert [*names.values()] == ["mynet.Perceptron", "mydata.bright", "mygraph.next_one", "myrate.Halved"]


@pytest.mark.multiproc
def test_a_late_mean_a_compression_and_a_method_in_place_run_as_they_are_typed(tmp_path: Path) -> None:
    files = {file[1]: code for code in blocks("python", EXTENDING) if (file := re.match(r'"""(\w+\.py)"""', code))}
    files["outer_sgd.py"] = (ROOT / "docs/examples/outer_sgd.py").read_text()
    for name in ("late_layer.LateLayer", "half.Half", "outer_sgd.OuterSGD"):
        (tmp_path / name).mkdir()
        (tmp_path / name / f"{name.partition('.')[0]}.py").write_text(files[f"{name.partition('.')[0]}.py"])
        [typed] = re.findall(rf"run-experiment .*{name.replace('.', ':')}[^`\n]*", EXTENDING + files["outer_sgd.py"])
        assert summary(typed, tmp_path / name, epochs=2)["top1_mean_model"] > 0.3


@pytest.mark.multiproc
def test_the_example_loss_fits_real_targets(tmp_path: Path) -> None:
    [code] = [block for block in blocks("python", EXTENDING) if "def ridge" in block]
    (tmp_path / "regression.py").write_text(code)
    [typed] = re.findall(r"`(run-experiment .*regression:ridge.*?)`", EXTENDING)
    assert summary(typed, tmp_path, epochs=10)["loss_mean_model"] < 0.1  # the targets' variance is 0.45


@pytest.mark.multiproc
@pytest.mark.slow
def test_the_first_own_loop_prints_what_the_page_shows(tmp_path: Path) -> None:
    page = (ROOT / "docs/own-loop.md").read_text()
    (tmp_path / "train.py").write_text(blocks("python", page)[0])
    options = "--standalone", "--local-addr=127.0.0.1", "--nproc-per-node=2"
    done = type_in(*options, "train.py", cwd=tmp_path, command="torchrun")
    assert done.status == 0, done.stderr
    *_, loss, stats = done.stdout.splitlines()
    assert float(loss.split()[-1]) < 0.1
    assert stats.partition("'wait_s'")[0] in page


def test_every_option_that_the_manual_names_exists() -> None:
    for page in PAGES:
        for group, option in re.findall(
            r"(?<![\w.])(?<!--set )(algorithm|topology|dataset|model|launcher)=(\w+)\b(?![\w.]*:|\.txt)",
            page.read_text(),
        ):
            for name in option.split(","):
                of_users = name in ("periodic_averaging", "mycluster", "shapes")
                assert of_users or (ROOT / "conf" / group / f"{name}.yaml").exists(), f"{page.name}: {group}={name}"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_links_lead_somewhere(page: Path) -> None:
    for link, anchor in re.findall(r"\]\(([^)#:]*)(?:#([^)]*))?\)", page.read_text()):
        target = page.parent / link if link else page
        assert target.exists(), link
        if anchor:
            headings = re.findall(r"^#+ (.*)", target.read_text().lower(), re.MULTILINE)
            assert anchor in [re.sub(r"[^\w -]", "", heading).replace(" ", "-") for heading in headings], link


def test_the_comparison_with_real_clusters_is_up_to_date(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(ROOT / "scripts")
    script = runpy.run_path(str(ROOT / "scripts/predicted_and_measured.py"))
    assert script["page"](script["compare"]()) == script["PAGE"].read_text()


def test_the_example_model_trains(tmp_path: Path) -> None:
    page = (ROOT / "docs/data.md").read_text()
    [code] = [block for block in blocks("python", page) if "def classifier" in block]
    (tmp_path / "net.py").write_text(code)
    [typed] = re.findall("run-experiment model=net:classifier.*", page)
    result = summary(f"{typed} launcher=simulated gpus_per_node=1", tmp_path)
    assert result["model"] == "net.classifier"
    assert result["top1_mean_model"] > 0.5


@pytest.mark.multiproc
@pytest.mark.slow
def test_the_example_study_gives_its_table_and_figures(tmp_path):
    [study] = [block for block in blocks("yaml", (ROOT / "docs/guide.md").read_text()) if "title:" in block]
    (tmp_path / "conf/experiment/mine").mkdir(parents=True)
    (tmp_path / "conf/experiment/mine/main.yaml").write_text(study)
    done = type_in("experiment=mine/main", "--config-dir", "conf", cwd=tmp_path)
    assert done.status == 0, done.stdout + done.stderr
    assert "D$^2$" in (tmp_path / "results/tables/mine-main-virtual.tex").read_text()
    assert len([*tmp_path.glob("results/figures/*.pdf")]) == 3


@pytest.mark.multiproc
def test_the_example_split_gives_each_worker_few_classes(tmp_path):
    [code] = [block for block in blocks("python", EXTENDING) if "def two_each" in block]
    (tmp_path / "mysplit.py").write_text(code)
    done = type_in(
        "split", "sampling=mysplit:two_each", "nodes=5", "-o", "split.csv", cwd=tmp_path, command="experiments"
    )
    assert done.status == 0, done.stderr
    counts = [int(line.rpartition(",")[2]) for line in (tmp_path / "split.csv").read_text().splitlines()[1:]]
    assert sum(counts) == 1437
    assert sum(count > 0 for count in counts) <= 5 * 4
