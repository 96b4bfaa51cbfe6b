"""Training on real processes: one process of a run makes its parts, drives the algorithm, records and evaluates."""

from __future__ import annotations

from pathlib import Path

import torch
import torch.distributed as dist

from distsgd.algorithms.worker import Vector
from distsgd.runner.runs.divergence import ends_runs, has_diverged
from distsgd.runner.runs.evaluation_steps import EvaluationSteps
from distsgd.runner.runs.files import Row, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runtimes.vectors import as_it_is
from distsgd.runner.schema import Config
from distsgd.runner.training.asynchronous import train_asynchronously
from distsgd.runner.training.checkpointing import SynchronousKeeper
from distsgd.runner.training.components import assemble
from distsgd.runner.training.evaluation import Evaluator, everyones, gather
from distsgd.runner.training.recording import Recorder
from distsgd.runner.training.summary import summarise


def train(config: Config, folder: Path, device: torch.device) -> None:
    """Run the configuration's algorithm to its end, on this process of the process group."""
    config = Config.of(config)
    parts = assemble(config, device)
    if config.asynchronous:
        train_asynchronously(parts, config, folder)
        return
    worker, per_epoch = parts.worker, parts.iterations_per_epoch
    evaluations = EvaluationSteps.of(config.evaluation.every, per_epoch, config.epochs)
    # Batches of its own: where they are read ahead, recalibration must not disturb those of training.
    calibration = parts.dataset.batches(parts.sampler, parts.mesh.rank, config.seed)
    evaluator = Evaluator(parts.mesh, parts.problem, parts.dataset, calibration, config["evaluation"])
    keeper = SynchronousKeeper(parts, config, folder)
    journal = keeper.journal(parts.mesh.rank)
    recorder = Recorder(journal, config, worker, per_epoch, "wall")
    stops = ends_runs(config)

    def evaluate(x: Vector, last: bool = False) -> Row:
        recorder.evaluating()
        is_away = None if parts.attendance is None else worker.is_away
        return evaluator.evaluate(x, parts.centre, last, worker.split.bytes_sent, is_away)

    x = keeper.begin(recorder)
    for x in parts.iterates():
        recorder.step()
        if worker.draw >= evaluations.last:
            x = as_it_is(x)
        if evaluations.is_due(worker.draw) and worker.draw < evaluations.last:
            with parts.paused():
                scores = evaluate(x)
                if stops and has_diverged(scores):  # on all processes alike; the last evaluation follows
                    break
                recorder.evaluation(scores, time_s=None if parts.attendance is None else parts.clock.stopped_s)
                dist.barrier()  # or the first to resume would be charged for the last to evaluate
        keeper.step(x)
    keeper.finish()
    worker.close()
    final = recorder.evaluation(evaluate(x, last=True))
    recorder.close()
    journal.close()
    parts.batches.close()
    calibration.close()
    has_buffers = bool(parts.problem.buffers())
    final["batch_norm"] = config.evaluation.batch_norm if has_buffers else None
    totals = gather(recorder.totals())
    staleness = everyones(worker.split.staleness if parts.mesh.lane == 0 else {})  # once for each worker
    late_s = None if worker.modelled is None else float(gather([worker.modelled.late_s]).mean())
    dist.barrier()  # all files are closed
    if parts.mesh.rank == 0:  # the run is finished
        summary = summarise(config, totals, final, per_epoch, staleness, keeper.restarts, late_s)
        write_json(RunFolder(folder).summary_file, summary)
