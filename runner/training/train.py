"""Training on real processes: each one builds its parts, runs the algorithm, records and evaluates."""

from collections.abc import Callable, Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import torch
import torch.distributed as dist

from distsgd.core.real.last_step import LastStep
from distsgd.core.real.store import default_store
from distsgd.core.vectors import as_it_is
from distsgd.runner.errors import HaltedError
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.runs.evaluation_steps import EvaluationSteps
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.run import write_summary
from distsgd.runner.runs.tracking import tracked
from distsgd.runner.settings.schema import Config
from distsgd.runner.training.asynchronous import AsynchronousTraining
from distsgd.runner.training.by_time import Appointments
from distsgd.runner.training.checkpointing import Checkpointer, remove_unneeded
from distsgd.runner.training.components import Parts, assemble
from distsgd.runner.training.evaluation import Evaluator, everyones, gather
from distsgd.runner.training.recording import Recorder
from distsgd.runner.training.saving import save_model
from distsgd.runner.training.summary import summarise


def train(config: Config, folder: Path, device: torch.device) -> None:
    """Run this process's part of a training run. The process group must exist."""
    parts = assemble(config, device)
    mesh, worker = parts.mesh, parts.worker
    evaluator = Evaluator(mesh, parts.problem, parts.dataset, parts.sampler, config)
    if config.save_model and mesh.rank == 0:
        evaluator.keep = partial(save_model, config, folder, parts.problem, parts.dataset)
    checkpointer = Checkpointer(parts, config, folder)
    with tracked(config, folder) if mesh.rank == 0 else nullcontext():
        if config.asynchronous:
            steps = EvaluationSteps.of(config.evaluation.every, parts.iterations_per_epoch, config.epochs)
            final = AsynchronousTraining(checkpointer, steps).run(evaluator)
        else:
            final = _train_synchronously(checkpointer, evaluator)
        parts.batches.close()
        if (recorder := checkpointer.recorder) is not None:
            recorder.close()
            recorder.journal.close()
            totals = gather(recorder.totals(), mesh.training)
        staleness = everyones(worker.breakdown.staleness if mesh.local_rank == 0 else {})  # count each worker once
        late_s = None if worker.modelled is None else float(gather([worker.modelled.late_s]).mean())
        dist.barrier()  # all files are closed
        if mesh.rank == 0:
            final["batch_norm"] = config.batch_norm if parts.problem.buffers() else None
            summary = summarise(
                config, totals, final, parts.iterations_per_epoch, staleness, checkpointer.restarts, late_s
            )
            write_summary(folder, summary)
            remove_unneeded(config, folder)


def take_steps(
    config: Config, parts: Parts, recorder: Recorder, evaluate: Callable[[], Row], record: Callable[[Row], None]
) -> Iterator[None]:
    """Train with all processes at the same step, and yield between two steps. `parts.x` is then the iterate."""
    worker, steps = parts.worker, EvaluationSteps.of(config.evaluation.every, parts.iterations_per_epoch, config.epochs)
    if (before := worker.step) == 0:
        with parts.paused():
            record(evaluate())
    for x in parts.iterates():
        parts.x = as_it_is(x) if worker.step >= steps.last and not parts.is_predictable else x
        recorder.step()
        is_due, before = steps.is_passed(before, worker.step), worker.step
        if is_due:
            recorder.catch_up()
            with parts.paused():
                scores = evaluate()
                if recorder.must_stop(scores, worker.step):
                    return  # all processes see the same scores, so all stop here
                record(scores)
        yield


def _train_synchronously(checkpointer: Checkpointer, evaluator: Evaluator) -> Row:
    """Train until the end or a signal, and write the checkpoints. Return the final scores."""
    parts, worker, recorder = checkpointer.parts, checkpointer.parts.worker, checkpointer.recorder
    assert recorder is not None

    def evaluate(last: bool = False) -> Row:
        recorder.evaluating()
        is_away = None if parts.attendance is None else worker.is_away
        sent = worker.breakdown.bytes_sent
        return evaluator.evaluate(parts.x, parts.centre, last, sent, is_away, worker.recorded, worker.state)

    def record(scores: Row) -> None:
        recorder.evaluation(scores, time_s=parts.clock.stopped_s if parts.attendance and worker.step else None)
        dist.barrier()  # otherwise waiting for the slowest evaluation would count as training time

    if "x" in checkpointer.saved:
        parts.resume_at(checkpointer.saved.pop("x"))
    checkpointer.start_clock()
    halt = LastStep(default_store(), dist.get_rank(), dist.get_world_size(), lambda: worker.step, SIGNALS)
    appointments = Appointments(checkpointer.timer, default_store(), lambda: worker.step)
    for _ in take_steps(checkpointer.config, parts, recorder, evaluate, record):
        is_due, halts = checkpointer.is_due(), halt.is_at(worker.step)
        is_time = worker.step < worker.draws and appointments.is_due()
        if is_due or halts or is_time:
            recorder.catch_up()
            with parts.paused():
                step = checkpointer.save(parts.x, keeps_reducer=not is_due, by_time=not (is_due or halts))
                if is_time:
                    appointments.make_next()
            if halts:
                appointments.close()
                raise HaltedError(step, halt.number)
    recorder.catch_up()
    appointments.close()
    halt.close()
    worker.close()
    return recorder.evaluation(evaluate(last=True))
