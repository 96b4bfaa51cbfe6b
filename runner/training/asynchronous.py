"""Asynchronous training on real processes.

Nobody pauses for an evaluation. Each process takes a snapshot when one is due, and all snapshots are evaluated after
training. For a checkpoint, worker 0 asks everyone to pause: see `runner.runtimes.real.consistent_cut`.
"""

import threading
import time
from typing import TypedDict

import torch.distributed as dist
from torch import Tensor

from distsgd.core.real.last_step import POLL_S
from distsgd.core.real.messages import Post
from distsgd.core.vectors import as_it_is
from distsgd.runner.errors import HaltedError
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.problems.problem import copied
from distsgd.runner.runs import own_values
from distsgd.runner.runs.evaluation_steps import EvaluationSteps
from distsgd.runner.runs.files import Row
from distsgd.runner.runtimes.metrics import Values
from distsgd.runner.runtimes.real.consistent_cut import Cut, wait_until_quiet
from distsgd.runner.training.checkpointing import Checkpointer
from distsgd.runner.training.evaluation import Evaluator, gather, gather_json


class Snapshot(TypedDict):
    x: Tensor  # a worker's parameters, or a server's shard of the centre; on the CPU
    time_s: float
    buffers: dict[str, Tensor]
    bytes_sent: int
    recorded: Values


class AsynchronousTraining:
    """The training loop of one process of a worker or a parameter server."""

    def __init__(self, checkpointer: Checkpointer, steps: EvaluationSteps) -> None:
        self.checkpointer, self.steps = checkpointer, steps
        self.parts, self.config, self.recorder = checkpointer.parts, checkpointer.config, checkpointer.recorder
        self.x: Tensor = checkpointer.saved.pop("x", self.parts.worker.own_part(self.parts.problem.x0))
        saved = checkpointer.saved.pop("epochs", {"kept": {}, "next_end": 0})
        self.next_step: int = saved["next_end"]  # the next step to evaluate
        self.snapshots: dict[int, Snapshot] = saved["kept"]
        for snapshot in self.snapshots.values():
            snapshot["x"] = snapshot["x"].cpu()  # the checkpoint was loaded onto the training device
            snapshot.setdefault("bytes_sent", 0)  # checkpoints of release 1 lack it
            snapshot.setdefault("recorded", {})

    def run(self, evaluator: Evaluator) -> Row:
        """Train, then evaluate all snapshots. Return the final scores."""
        worker = self.parts.worker
        if self.next_step == 0:
            self._take_snapshot(0)["time_s"] = 0.0
        self.checkpointer.start_clock()
        if worker.post is None:
            self._follow()
        else:
            self._lead(worker.post)
        self.snapshots[self.steps.last] = self._take_snapshot(self.steps.last)
        worker.close()
        scores = [self._evaluate(evaluator, step) for step in sorted(self.snapshots)]
        return scores[-1]

    def _lead(self, post: Post) -> None:
        """Run the algorithm. Servers and the first process of each worker do this."""
        worker, stop_diverged = self.parts.worker, self.config.evaluation.stop_diverged
        cut = post.cut = Cut(post, worker.clock, worker.hold_followers, self._save)
        dist.barrier()  # everyone must be listening before worker 0 asks for a pause
        if worker.rank == 0:
            threading.Thread(target=_pause_on_signal, args=(post, cut), name="pause", daemon=True).start()
        for x in self.parts.iterates():
            self.x = as_it_is(x)
            self._record_step()
            if worker.is_server:
                continue
            worker.is_over = stop_diverged and not worker.loss.isfinite()
            if worker.rank == 0 and not post.has_left and not cut.asked and self._is_due():
                post.call_hold()
            if cut.asked:
                post.turn.lock.release()
                try:
                    cut.stand()
                finally:
                    post.turn.lock.acquire()
        worker.leave().wait()
        worker.release_followers()

    def _is_due(self) -> bool:
        worker = self.parts.worker
        return self.checkpointer.is_due() or (self.checkpointer.timer.is_due and worker.step < worker.draws)

    def _follow(self) -> None:
        """Compute gradients for the first process of this worker, and take part in checkpoints."""
        dist.barrier()  # matches the barrier in `_lead`
        for is_checkpoint in self.parts.worker.follow():
            if is_checkpoint:
                with self.parts.clock.paused():
                    wait_until_quiet(lambda: (0, 0, 0))
                    halted = self._save()
                if halted is not None:
                    raise halted
            else:
                self._record_step()

    def _record_step(self) -> None:
        if self.recorder is not None:
            self.recorder.step()
        if self.next_step <= min(self.parts.worker.step, self.steps.last - 1):
            self._take_snapshot(self.parts.worker.step)

    def _take_snapshot(self, step: int) -> Snapshot:
        """Store the current state for all evaluations that are due by `step`, except the final one."""
        x, buffers = as_it_is(self.x.cpu()), copied(self.parts.problem.buffers())
        sent, recorded = self.parts.worker.breakdown.bytes_sent, self.parts.worker.recorded
        now = Snapshot(x=x, time_s=self.parts.clock.now(), buffers=buffers, bytes_sent=sent, recorded=recorded)
        while self.next_step <= min(step, self.steps.last - 1):
            self.snapshots[self.next_step] = now
            self.next_step = self.steps.after(self.next_step)
        return now

    def _save(self) -> HaltedError | None:
        """Save a checkpoint. If worker 0 has received a signal, return the error that stops the run."""
        number = int(gather([SIGNALS.number or 0])[0])
        by_time = not (number or self.config.checkpoint_every)
        snapshots = {"kept": self.snapshots, "next_end": self.next_step}
        step = self.checkpointer.save(self.x, snapshots, keeps_reducer=by_time, by_time=by_time)
        return HaltedError(step, number) if number else None

    def _evaluate(self, evaluator: Evaluator, step: int) -> Row:
        mesh, problem, snapshot = self.parts.mesh, self.parts.problem, self.snapshots[step]
        x, is_last = snapshot["x"], step == self.steps.last
        centre = self._gather_centre(x).to(problem.device) if mesh.servers else None
        served = {name: float(value) for name, value in snapshot["recorded"].items() if mesh.is_server}
        served = own_values.averaged(gather_json(served).values())
        if self.recorder is None:  # a server only contributes its shard and its values
            return {}
        if mesh.inside is not None:  # only the first process of a worker has the parameters
            x = mesh.broadcast(x.clone(), mesh.process_of(mesh.worker), mesh.inside)
        for name, buffer in problem.buffers().items():
            buffer.copy_(snapshot["buffers"][name])
        self.recorder.evaluating(step)
        scores = evaluator.evaluate(
            x.to(problem.device), centre, is_last, snapshot["bytes_sent"], recorded=snapshot["recorded"]
        )
        scores |= served
        times = gather([snapshot["time_s"]], mesh.training)
        # With shared mini-batches, the centre's snapshot dates from when the first worker reached the step.
        is_early = self.config.shares_work and not is_last and self.config.evaluated_model == "centre"
        return self.recorder.evaluation(scores, step, float(times.min() if is_early else times.max()))

    def _gather_centre(self, own_shard: Tensor) -> Tensor:
        mesh, worker = self.parts.mesh, self.parts.worker
        shards = worker.shards(self.parts.problem.x0.to("cpu", copy=True))
        for server, shard in shards.items():
            shard = own_shard if mesh.worker == server else shard
            shards[server] = mesh.broadcast(shard.clone(), mesh.process_of(server))
        return worker.joined(shards)


def _pause_on_signal(post: Post, cut: Cut) -> None:
    """Ask for a checkpoint after a signal, even while worker 0 is blocked waiting for others."""
    SIGNALS.wait()
    while True:  # a checkpoint that is already in progress may have missed the signal
        with post.turn.lock:
            if post.has_left or post.failure is not None:
                return
            if not cut.asked:
                post.call_hold()
        time.sleep(POLL_S)
