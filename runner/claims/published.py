"""The table that compares a paper's published values with measured ones."""

import math
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from distsgd.runner.claims import diloco, sgp, systems
from distsgd.runner.claims.assumptions import SYSTEM_OF_2019, Conditions, Named
from distsgd.runner.claims.evidence import Evidence, Values
from distsgd.runner.errors import MissingRunsError
from distsgd.runner.report.formats import Cell, Column, Table
from distsgd.runner.report.published import INFINIBAND, SHOWN, rows
from distsgd.runner.request import catalogue
from distsgd.runner.request.file_format import ON_A_CLUSTER
from distsgd.runner.runs import configured
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.studies.deviations import IMAGENET
from distsgd.runner.studies.setups import ClusterRuns
from distsgd.runner.studies.study_runs import deviation_notes, runs_of

Row = dict[str, str]  # of a file in results/published
Result = tuple[str, str]  # the measured value, and its difference from the published one
NONE = "–"
COLUMNS = ("what", "published", "measured", "difference", "source")
DATASETS = {"CIFAR-10": "cifar10", "ImageNet": "imagenet"}
WITH_SLOWMO = {"local_sgd": "slowmo", "sgp": "slowmo_sgp", "osgp": "slowmo_osgp"}
SGP_RUNS: Named = {  # by their names in sgp.csv
    "allreduce": sgp.ALLREDUCE,
    "sgp": sgp.ONE_PEER,
    "sgp (2 peers)": sgp.TWO_PEERS,
    "sgp (complete graph)": sgp.ONE_PEER | {"topology": "complete"},
    "dpsgd": {"algorithm": "dpsgd", "algorithm__in_turns": True},
    "adpsgd": sgp.ADPSGD,
    "osgp (tau=1)": sgp.OVERLAPPED,
    "osgp (tau=1; biased)": sgp.BIASED,
    "allreduce_then_sgp": {"algorithm": "allreduce_then_sgp"},
    "two_then_one_peer_sgp": {"algorithm": "two_then_one_peer_sgp"},
}
SGP_UNITS = {"hour": "h", "percent": "%", "percentage point": "points", "ratio": "times"}
SGP_EPOCHS = 90  # of all but the longer runs in its Table 5
SGP_LATE_DROPS = [90, 180, 240]  # these tell the longer runs from the others, also at scale=timing
DILOCO_BASELINE = "8 times the batch"
SIMULATED = [
    "Our times are simulated for ResNet-50 on V100 GPUs and ideal 10 Gbit/s Ethernet.",
    f"A gradient takes 271 ms (cost={SYSTEM_OF_2019}), as on the system of the SlowMo paper.",
    "Communication does not overlap with the backward pass.",
    "Our accuracies come from a smaller dataset and model, so no difference is shown.",
]
SGP_NOTES = [
    "Times, speed-up and efficiency are simulated for the paper's systems (cluster=sgp_2018 or infiniband_100g, "
    "and cost=resnet50_v100_2018). One number for AllReduce is calibrated on 4 and 8 nodes, and we knew all published "
    "times.",
    "The last times per iteration are from the later SlowMo paper, which probably used NCCL. So we compare them with "
    f"an ideal ring and cost={SYSTEM_OF_2019}.",
    "Our accuracies come from a smaller dataset and the MLP of sgp/accuracy, so no difference is shown.",
]
ON_ETHERNET = "A run's settings do not say which network it used. We compare yours with the paper's Ethernet."
BASIS = {"text": "read", "code": "authors' code", "second": "second-hand", "assumed": "assumed"}
RELATIVE_LOSS = (
    "The published values are perplexities. They cannot be compared with ours, because the tokenizers differ. So the "
    "table compares relative losses: x 1.020 means 1.020 times the loss of synchronous training on 8 workers."
)


def systems_of(paper: str) -> Table | None:
    """Return what is known and assumed about the paper's system and today's, with the sources."""
    facts = [row for row in rows("systems") if row["paper"] == paper]
    columns = [Column(name, name, wraps=True) for name in ("system", "what", "value", "basis", "source")]
    lines = [[row["system"], row["quantity"], row["value"], BASIS[row["mark"]], row["source"]] for row in facts]
    return Table("", columns, [[*map(Cell, line)] for line in lines]) if facts else None


def beside_measured(paper: str, scale: str, places: Sequence[Path]) -> Table | None:
    """Return the table, or None if the paper has no published values that fit this scale."""
    if paper not in ("sgp", "slowmo", "diloco") or scale == "laptop":
        return None
    if scale in ON_A_CLUSTER:
        evidence, deviations = _of_papers_task(ClusterRuns(paper, scale, places, only_real=True))
    else:
        preset = f"{paper}/{scale}"
        studies = [each for each in catalogue.of_paper(paper) if scale in each.lines and each.preset(scale) == preset]
        evidence = Evidence.of(preset, places, partial(runs_of, studies, scale, places))
        evidence = evidence.under(SYSTEM_OF_2019) if paper == "sgp" else evidence
        deviations = []
    runs = Comparison(evidence, paper, scale in ON_A_CLUSTER)
    simulated = [] if runs.same_task else SIMULATED
    lines, notes = {
        "sgp": (runs.sgp_lines, [ON_ETHERNET] if runs.same_task else [*SGP_NOTES]),
        "slowmo": (runs.slowmo_lines, [*simulated]),
        "diloco": (runs.diloco_lines, [RELATIVE_LOSS]),
    }[paper]
    columns = [Column(name, name, wraps=name in ("what", "source")) for name in COLUMNS]
    shown = [line for line in lines() if scale != "timing" or not re.search("top-1|accuracy|loss", line[0])]
    return Table("", columns, [[*map(Cell, line)] for line in shown], [*notes, *deviations])


def _of_papers_task(real: ClusterRuns) -> tuple[Evidence, list[str]]:
    """Return the runs of the closest setup that trains the paper's model on its data, and notes about them."""
    studies = [each for each in catalogue.of_paper(real.paper) if real.scale in each.lines]
    published = [study for study in studies if study.in_paper and "recalled" not in study.source]
    setups = [(study, setup) for study in published for setup in real.of_study(study) if setup.runs]
    fitting = [(study, setup) for study, setup in setups if setup.has_papers_task]
    if not fitting:
        return Evidence([]), ["Your runs have another model or dataset, so they are not compared."] * bool(setups)
    study, best = min(fitting, key=lambda each: each[1].rank)
    runs = {run.folder: run for _, setup in fitting if setup.typed_changes == best.typed_changes for run in setup.runs}
    return Evidence([*runs.values()]), deviation_notes(best.deviations(study), best.runs)


def _line(row: Row, what: str, published: str, measure: Callable[[], Result] | None = None) -> list[str]:
    try:
        result = measure() if measure else (NONE, NONE)
    except MissingRunsError, ValueError:
        result = "not run", NONE
    return [what, published + SHOWN[row["mark"]], *result, row["source"]]


def _is_longer(row: Row) -> bool:
    return float(row["epochs"] or 0) > SGP_EPOCHS


def _percent_off(measured: float, published: float) -> str:
    return f"{100 * (measured / published - 1):+z.0f} %"


@dataclass
class Comparison:
    """Builds the lines of the table. With `same_task`, the runs used the paper's own dataset and model."""

    evidence: Evidence
    paper: str
    same_task: bool

    def sgp_lines(self) -> Iterator[list[str]]:
        for row in rows("sgp"):
            methods = " - ".join(reversed(row["algorithm"].split(" - ")))  # the claims put the baseline first
            what = f"{row['metric'].replace('_', ' ').replace('top1', 'top-1')}, {methods}"
            what += f", {row['nodes']} nodes" if row["nodes"] not in ("", "1") else ""
            what += ", InfiniBand" * (row["network"] == INFINIBAND) + f", {row['epochs']} epochs" * _is_longer(row)
            unit = SGP_UNITS.get(row["unit"], row["unit"])
            published = f"{row['relation']} {row['value']} {unit}".removeprefix("equal ")
            *cells, difference, source = _line(row, what, published, partial(self._sgp_result, row))
            is_bound = row["relation"] in ("over", "at most", "up to")
            source = source if row["version"] in source else f"{row['version']}: {source}"
            yield [*cells, NONE if is_bound else difference, source]
        for row in rows("slowmo"):
            if row["dataset"] == "ImageNet" and row["algorithm"] != "local_sgd":  # SGP's studies do not run local_sgd
                yield self._time_line(row, row["algorithm"], row["algorithm"], float(row["ms_per_iteration"]))

    def _sgp_result(self, row: Row) -> Result:
        value, method = float(row["value"]), row["algorithm"]
        if self.same_task and row["network"] == INFINIBAND:
            return NONE, NONE
        match row["metric"]:
            case "training_time":
                steps = float(row["epochs"]) * (IMAGENET // (256 * int(row["nodes"])))
                hours = steps * self._sgp_time(row) / 3600
                return f"{hours:.2f} h", _percent_off(hours, value)
            case "iteration_time" if method in SGP_RUNS:
                ms = 1000 * self._sgp_time(row)
                is_simulated_ethernet = row["network"] != INFINIBAND and not self.same_task
                is_calibrated = is_simulated_ethernet and method == "allreduce" and int(row["nodes"]) <= 8
                return f"{ms:.0f} ms", _percent_off(ms, value) + " (calibrated)" * is_calibrated
            case "throughput":
                images = 256 * int(row["nodes"]) / self._sgp_time(row)
                return f"{images:.0f} images/s", _percent_off(images, value)
            case "speedup":
                slow, fast = (self._sgp_time(row | {"algorithm": name, "nodes": "32"}) for name in ("allreduce", "sgp"))
                return f"{slow / fast:.2f} times", _percent_off(slow / fast, value)
            case "scaling_efficiency":
                percent = 100 * self._sgp_time(row | {"nodes": "4"}) / self._sgp_time(row | {"nodes": "32"})
                return f"{percent:.1f} %", f"{percent - value:+.1f} points"
            case "top1_gap":
                gaps = [(n, sgp.gap(self._as_long_as(row), int(n))) for n in row["nodes"].split(" to ")]
                texts = (f"{gap.points:.2f} points ({gap.low:.2f} to {gap.high:.2f}) on {n} nodes" for n, gap in gaps)
                return "; ".join(texts), NONE
            case "top1" | "train_top1" if self.same_task:
                runs, wanted = self._as_long_as(row), self._sgp_runs(row)
                is_best = row["version"] == "workshop"  # it reports the best epoch
                top1 = runs.best_top1(**wanted) if is_best else runs.measured(row["metric"], **wanted)
                return top1.text(".2f", 100, "%"), f"{100 * top1.mean - value:+.2f} points"
            case "consensus_distance" if self.same_task:
                peak = self.evidence.measured(sgp.peak_distance, **self._sgp_runs(row) | sgp.BEFORE_GOSSIP)
                return peak.text(".2g"), _percent_off(peak.mean, value)
        return NONE, NONE

    def _as_long_as(self, row: Row) -> Evidence:
        """Return the real runs of the usual length, or the longer ones."""
        if not self.same_task:
            return self.evidence
        configs = ((run, configured.whole(RunFolder(run.folder).config_file)) for run in self.evidence.runs)
        longer = {run.folder for run, config in configs if config.schedule.get("milestones") == SGP_LATE_DROPS}
        return Evidence([run for run in self.evidence.runs if (run.folder in longer) == _is_longer(row)])

    def _sgp_runs(self, row: Row) -> Conditions:
        task: Conditions = {"seeds": 1, "dataset": "imagenet"} if self.same_task else {}
        return task | SGP_RUNS[row["algorithm"]] | {"nodes": int(row["nodes"])}

    def _sgp_time(self, row: Row) -> float:
        """Return the seconds per iteration on SGP's own system, with the row's network."""
        conditions = self._sgp_runs(row)
        if self.same_task:
            return self._as_long_as(row).measured("iteration_time_s", **conditions).mean
        if row["network"] == INFINIBAND:
            return self.evidence.trained("iteration_time_s", **conditions | systems.SGP_INFINIBAND).mean
        if row["algorithm"] in ("allreduce", "sgp", "dpsgd"):  # sgp/scaling times these without training
            timed: dict[str, Any] = sgp.PLAIN | conditions | systems.SGP_ETHERNET
            return self.evidence.measured("iteration_time_s", **timed).mean
        return self.evidence.trained("iteration_time_s", **conditions | systems.SGP_ETHERNET).mean

    def slowmo_lines(self) -> Iterator[list[str]]:
        for row in rows("slowmo"):
            base, dataset, unit = row["algorithm"], row["dataset"], row["val_unit"].replace("percent top-1", "%")
            variants = [("", base, base), ("_slowmo", WITH_SLOWMO.get(base, ""), f"{base} with SlowMo")]
            for suffix, method, label in variants:
                if loss := row[f"train_loss{suffix}"]:
                    yield _line(row, f"training loss, {dataset}, {label}", loss)
                if score := row[f"val{suffix}"]:
                    measure = partial(self._accuracy, row, method, float(score))
                    yield _line(row, f"accuracy, {dataset}, {label}", f"{score} {unit}", measure)
                if milliseconds := row[f"ms_per_iteration{suffix}"]:
                    yield self._time_line(row, method, label, float(milliseconds))

    def _accuracy(self, row: Row, method: str, published: float) -> Result:
        measure = partial(self.evidence.trained, "top1", algorithm=method, nodes=int(row["nodes"]))
        if self.same_task and row["dataset"] in DATASETS:
            top1 = measure(seeds=1, dataset=DATASETS[row["dataset"]])
            return top1.text(".2f", 100, "%"), f"{100 * top1.mean - published:+.2f} points"
        # Accuracies on the small dataset are shown only next to those published for CIFAR-10.
        return measure().text(".2f", 100, "%") if row["dataset"] == "CIFAR-10" else NONE, NONE

    def _time_line(self, row: Row, method: str, label: str, published_ms: float) -> list[str]:
        def measure() -> Result:
            ms = 1000 * self._time(method, int(row["nodes"])).mean
            if method == "osgp" and not self.same_task:  # cost=resnet50_v100 takes its gradient time from this value
                return f"{ms:.0f} ms", "used to calibrate the simulator"
            return f"{ms:.0f} ms", f"{100 * (ms / published_ms - 1):+.0f} %"

        what = f"time per iteration, {row['dataset']}, {label}, {row['nodes']} nodes"
        return _line(row, what, f"{published_ms:.0f} ms", measure if row["dataset"] == "ImageNet" else None)

    def _time(self, method: str, nodes: int, metric: str = "iteration_time_s") -> Values:
        conditions: dict[str, Any] = {"dataset": "imagenet"} if self.same_task else {"problem": "none"}
        if method == "sgp" or (method, self.paper) == ("osgp", "sgp"):  # SGP's studies run osgp as sgp with overlap=1
            method, conditions["algorithm__overlap"] = "sgp", int(method == "osgp")
            conditions["topology"] = "one_peer_exponential"
        if self.paper == "sgp" and not self.same_task:
            return sgp.timing(self.evidence, method, nodes, metric, **conditions)
        return self.evidence.measured(metric, seeds=1, algorithm=method, nodes=nodes, **conditions)

    def diloco_lines(self) -> Iterator[list[str]]:
        published = [row for row in rows("diloco") if row["metric"] == "perplexity"]
        [baseline] = [float(row["value"]) for row in published if row["setting"] == DILOCO_BASELINE]
        unique = {(row["method"], row["setting"], row["data"], row["workers"]): row for row in published}
        for (*names, workers), row in unique.items():
            size = "one worker" if workers == "1" else f"{workers} workers"
            what = ", ".join([*(name for name in names if name not in ("", size)), size])
            if row["unit"]:  # "2.9 percent more" compares two settings of DiLoCo
                yield _line(row, what, f"{row['value']} {row['unit']}")
            else:
                relative = math.log(float(row["value"])) / math.log(baseline)
                measure = None if self.same_task else partial(self._relative_loss, row, relative)
                yield _line(row, what, f"{row['value']} (x {relative:.3f})", measure)

    def _relative_loss(self, row: Row, published: float) -> Result:
        if row["method"] == "diloco":
            settings = diloco.DILOCO | {"sampling": "global_batches" if row["data"] == "iid" else "by_label"}
        else:
            settings = diloco.SYNCHRONOUS | {"steps": 5120 if row["setting"] == "8 times the updates" else 640}
        loss = self.evidence.trained("loss", seeds=1, **settings | {"nodes": int(row["workers"])})
        baseline = self.evidence.trained("loss", **diloco.SYNCHRONOUS).of
        relative = Values({seed: each / baseline[seed] for seed, each in loss.of.items() if seed in baseline})
        difference = NONE if row["setting"] == DILOCO_BASELINE else f"{100 * (relative.mean / published - 1):+.1f} %"
        return f"x {relative.text('.3f')}", difference
