"""A whole run on the event engine. It writes the same files as a run on real processes."""

from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path

import torch
from torch import Tensor

from distsgd.runner.cluster.make import iterations_per_epoch
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.metrics import SCORES
from distsgd.runner.runs.run import write_summary
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator import cache
from distsgd.runner.simulator.evaluate import Evaluate, Evaluator, Snapshots
from distsgd.runner.simulator.events import repetition, resuming
from distsgd.runner.simulator.events.evaluations import EvaluatedRun
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.gradients.sources import Pool
from distsgd.runner.simulator.isolation import watch_task
from distsgd.runner.simulator.task import Task
from distsgd.runner.training.recording import Journal, Recorder
from distsgd.runner.training.saving import save_model
from distsgd.runner.training.summary import summarise

NOT_EVALUATED: Row = dict.fromkeys((*SCORES, "batch_norm"))


def simulate_events(config: Config, folder: Path, task: Task | None) -> None:
    """Write the results of a run to `folder`. A timing-only run has no task."""
    if task is None and (pace := repetition.find(config)) is not None:
        _write_extrapolated(config, folder, pace)
    else:
        _write_simulated(config, folder, Simulation(config, torch.device("cpu"), task=task))


def _write_simulated(config: Config, folder: Path, simulation: Simulation) -> None:
    workers, replicas = simulation.cluster.workers, simulation.replicas
    cached = cache.find(config, folder, "events") if replicas else None
    if replicas:
        simulation.learn_from(cached or Pool(replicas, simulation.task.make_batches(), simulation.task.backend))
    saved = resuming.load(folder) if replicas and not cached else None
    with closing(simulation), closing(Journal(folder, 0, saved and saved["journal"])) as journal:
        recorders = [Recorder(journal, config, worker, simulation.per_epoch, "virtual") for worker in workers]
        if replicas is None:
            simulation.run(lambda worker, _: recorders[worker.rank].step())
            final = NOT_EVALUATED
        else:
            evaluator = cached or Evaluator(simulation.task)
            if config.save_model and isinstance(evaluator, Evaluator):
                evaluator.keep = partial(save_model, config, folder, replicas.problem, simulation.task.dataset)
            simulation.task.check_shared = watch_task(config, workers[0].inside or nullcontext)
            run = EvaluatedRun(simulation, partial(_checked, simulation.task, evaluator.evaluate), recorders)
            with nullcontext() if cached else resuming.Checkpoints(run, folder, saved).watching():
                final = run.run()
            final["batch_norm"] = config.batch_norm if replicas.buffers else None
            final |= {"engine": "events", "gradient_backend": simulation.task.backend.name}
        for recorder in recorders:
            recorder.close()
    totals = torch.tensor([recorders[worker.rank].totals() for worker in workers if worker.task], dtype=torch.float64)
    goes_on = config.failures["collective"] == "continue"
    missed = workers[0].missed.summary(len(workers)) | {"time_lost_s": None} if goes_on else None
    summary = summarise(config, totals, final, simulation.per_epoch, simulation.staleness, missed=missed)
    write_summary(folder, summary)
    is_rounded_by_time = replicas and not cached and not simulation.task.backend.is_rowwise_exact
    if replicas and cached is None and not (simulation.cluster.was_watched or is_rounded_by_time):
        cache.keep(config, folder, "events")


def _checked(task: Task, evaluate: Evaluate, workers: Snapshots, server_shards: list[Tensor], last: bool) -> Row:
    task.check_shared()
    return evaluate(workers, server_shards, last)


def _write_extrapolated(config: Config, folder: Path, pace: repetition.Pace) -> None:
    per_epoch, totals = iterations_per_epoch(config), []
    with closing(Journal(folder, 0)) as journal:
        for rank in range(config.workers):
            worker = repetition.Replayed(pace, rank)
            recorder = Recorder(journal, config, worker, per_epoch, "virtual")
            worker.play(recorder, pace.length)
            recorder.close()
            totals.append(recorder.totals())
    summary = summarise(config, torch.tensor(totals, dtype=torch.float64), NOT_EVALUATED, per_epoch, pace.staleness)
    write_summary(folder, summary)
