"""A run on the virtual cluster from its beginning to its end, recorded and evaluated as real ones are."""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from pathlib import Path

import torch

from distsgd.algorithms.worker import Vector
from distsgd.runner.cluster.make import iterations_per_epoch
from distsgd.runner.runs.files import Row, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.metrics import SCORES
from distsgd.runner.runtimes.virtual.simulator import VirtualWorker
from distsgd.runner.schema import Config
from distsgd.runner.training import lessons, repetition
from distsgd.runner.training.recording import Journal, Recorder
from distsgd.runner.training.simulation import Simulation
from distsgd.runner.training.summary import summarise
from distsgd.runner.training.virtual_evaluation import Epochs, Evaluator

NOT_EVALUATED: Row = dict.fromkeys((*SCORES, "batch_norm"))


def simulate(config: Config, folder: Path, device: torch.device) -> None:
    """Run the configuration's algorithm to its end, on the virtual cluster."""
    config = Config.of(config)
    if config.timing_only and (pace := repetition.find(config)) is not None:
        _write_repeated(config, folder, pace)
        return
    simulation = Simulation(config, device)
    lesson = lessons.find(config, folder) if simulation.replicas else None
    journal = Journal(folder, 0, config.tensorboard)
    with closing(simulation), closing(journal):
        recorders = [
            Recorder(journal, config, worker, simulation.per_epoch, "virtual") for worker in simulation.cluster.workers
        ]
        final = _evaluated(simulation, recorders, lesson) if simulation.replicas else _timed(simulation, recorders)
        for recorder in recorders:
            recorder.close()
    alive = [recorder for recorder, worker in zip(recorders, simulation.cluster.workers, strict=True) if worker.task]
    totals = torch.tensor([recorder.totals() for recorder in alive], dtype=torch.float64)
    staleness: Counter[int] = Counter()
    for member in simulation.members:
        staleness += member.split.staleness
    summary = summarise(config, totals, final, simulation.per_epoch, staleness)
    write_json(RunFolder(folder).summary_file, summary)
    if simulation.replicas and lesson is None and not simulation.cluster.was_watched:
        lessons.keep(config, folder)


def _write_repeated(config: Config, folder: Path, pace: repetition.Pace) -> None:
    """Record a run that has been told by a shorter one."""
    per_epoch, totals = iterations_per_epoch(config), []
    with closing(Journal(folder, 0, config.tensorboard)) as journal:
        for rank in range(config.workers):
            worker = repetition.Replayed(pace, rank)
            recorder = Recorder(journal, config, worker, per_epoch, "virtual")
            worker.play(recorder)
            recorder.close()
            totals.append(recorder.totals())
    table = torch.tensor(totals, dtype=torch.float64)
    write_json(RunFolder(folder).summary_file, summarise(config, table, dict(NOT_EVALUATED), per_epoch, pace.staleness))


def _timed(simulation: Simulation, recorders: list[Recorder]) -> Row:
    """Run it for the time only."""
    simulation.run(lambda worker, _: recorders[worker.rank].step())
    return dict(NOT_EVALUATED)


def _evaluated(simulation: Simulation, recorders: list[Recorder], lesson: lessons.Lesson | None) -> Row:
    """Run it; the scores of its last evaluation.

    Args:
        lesson: what it would learn, where that is known.
    """
    assert simulation.replicas is not None
    if lesson is None:
        evaluator = Evaluator(simulation, simulation.replicas)
    else:
        evaluator = lessons.Told(lesson, simulation.gpus_per_worker)
        simulation.learn_from(lessons.Zeros(lesson, simulation.source, simulation.gpus_per_worker))
    epochs = Epochs(simulation, evaluator, recorders[0])

    def yielded(worker: VirtualWorker, x: Vector) -> None:
        recorders[worker.rank].step()
        epochs.yielded(worker, x)

    simulation.run(yielded, epochs.check, epochs.served)
    final = epochs.final()
    recorders[0].evaluation(final, epochs.steps.last, max(recorder.end_s for recorder in recorders))
    policy = simulation.config.evaluation.batch_norm if simulation.replicas.buffers else None
    return {**final, "batch_norm": policy}
