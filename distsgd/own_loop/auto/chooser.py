"""Takes a training from its first measurement to its final method.

First it times the links. Then the training begins with a few trial steps, in which all workers share their gradients,
compressed if the links are slow. So their weights and optimizers stay equal, and any method can take over.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from itertools import compress, pairwise
from typing import Any

from torch import nn

from distsgd.core import choosing
from distsgd.core.choosing import Choice, Facts
from distsgd.errors import ConfigError, require
from distsgd.own_loop.ahead.late_steps import has_plain_state
from distsgd.own_loop.auto import facts as measuring
from distsgd.own_loop.auto import report
from distsgd.own_loop.auto.agreement import Agreement, measured_rounds
from distsgd.own_loop.auto.links import Link, measure_link
from distsgd.own_loop.mean_model.averaging import put_average
from distsgd.own_loop.mean_model.comparing import count_if_equal
from distsgd.own_loop.method import AUTO, Method, make_method
from distsgd.own_loop.ranks.watch import log
from distsgd.own_loop.stepper import Boundary, Stepper
from distsgd.own_loop.steps import plain_arithmetic

TRIAL_STEPS, FEWEST_TRIAL_STEPS = 8, measuring.WARM_UP + 1
TRIAL_S, TRIAL_S_PER_STEP = 10.0, 0.001  # the trial's time on the links: at most, and for each step of the training
TRIAL_PART = 12  # a training is at least so many times as long as its trial, if it can be
TOP_K_PART = 50  # the same for a trial with top_k, whose steps learn almost nothing
COUNTED_EVERY = 16  # steps between two counts of the machines, if more may be added
UNSEEN_MEMORY = 3  # model sizes that the first step will take: the gradient, and AdamW's two vectors
OWN_STEPS = {"periodic", "ahead"}  # the kinds of choice in which a worker steps along its own gradient
OWN_MEAN = {"compressed", "ahead"}  # and those that read the gradient


@dataclass(frozen=True)
class Auto:
    """The user's settings."""

    total_steps: int
    by_speed: bool = False

    @classmethod
    def checked(cls, settings: Mapping[str, Any], **chosen: object) -> "Auto":
        """The `chosen` arguments of `DistributedOptimizer` must have been left out."""
        given = {**settings, **{key: value for key, value in chosen.items() if value not in (None, False)}}
        total, by_speed = given.pop("total_steps", None), given.pop("by_speed", False)
        for key, value in given.items():
            problem = f'"{AUTO}" chooses all settings, and takes only total_steps and by_speed'
            raise ConfigError(key, value, problem, 'leave it out, or name a method such as "diloco"')
        problem = f'"{AUTO}" needs the number of steps that each worker will take, as a positive whole number'
        is_count = hasattr(total, "__index__") and not isinstance(total, bool) and total > 0
        require(is_count, "total_steps", total, problem, "pass an estimate, such as total_steps=epochs * len(loader)")
        require(isinstance(by_speed, bool), "by_speed", by_speed, "must be True or False")
        return cls(int(total), by_speed)


@dataclass
class Progress:
    """What all workers agree on. Checkpoints and handovers carry it."""

    running: Choice = field(default_factory=Choice)
    link: Link | None = None
    decides_at: int = 0
    expected_s: float | None = None  # of a step, once the choice is final
    measuring_s: float = 0.0
    forecast: list[Any] | None = field(default=None, kw_only=True)  # the rest of the choice's `Estimate`
    worth: float | None = field(default=None, kw_only=True)  # see `agreement`


class Chooser:
    """All processes call `advance` together, between any two steps. `others` is for the printed call."""

    def __init__(self, stepper: Stepper, settings: Auto, others: str | None) -> None:
        self.stepper, self.worker, self.settings, self.others = stepper, stepper.worker, settings, others
        self.progress, self.has_scaler = Progress(), False
        self.is_led = False  # by a split batch, which measures and chooses in its place
        self._laps: list[measuring.Lap] = []
        self._agreement: Agreement | None = None
        self.worker.aligns_rounds = True
        _refuse_sparse_gradients(stepper.flat.model)
        wrappers = stepper.reduction.wrappers
        wrappers.on_change = partial(self._follow_wrappers, wrappers.on_change)
        if settings.by_speed:
            self.worker.go_by_speed(())
        if self.worker.size == 1:
            self.say("has only one worker, so there is nothing to choose")

    @property
    def choice(self) -> Choice | None:
        return None if self.progress.expected_s is None else self.progress.running

    @property
    def _workers(self) -> int:
        return measuring.workers_on(self.progress.link, self.worker)

    @property
    def _steps_left(self) -> int:
        """The steps to choose for. A machine may be added late, or after an estimate that was too low."""
        total, late = self.settings.total_steps, max(0, self.worker.step - TRIAL_STEPS)
        return total - late if self.worker.mesh.may_grow and late < total else total

    @property
    def _must_count(self) -> bool:
        is_due = self.worker.step % COUNTED_EVERY == 0 and self._steps_left >= TRIAL_PART * TRIAL_STEPS
        return is_due and self.worker.mesh.may_grow and self.choice == Choice()

    @property
    def _is_only_process(self) -> bool:
        transport = self.stepper.reduction.transport
        return transport is not None and transport.is_only_process

    @property
    def may_communicate(self) -> bool:
        """Whether the next `advance` may wait for the other workers."""
        reports_worth = self._agreement is not None and self.worker.step == self._agreement.rounds[-1]
        return not self.is_led and (self.choice is None or self._must_count or reports_worth)

    def stats(self) -> dict[str, float]:
        progress, expected = self.progress, self._expected()
        if progress.expected_s is None:
            return {}
        stats = {"expected_step_s": progress.expected_s, "measuring_s": progress.measuring_s}
        if expected and expected.span:
            stats["least_speedup"], stats["most_speedup"] = expected.span
        return stats | ({} if progress.worth is None else {"machines_worth": progress.worth})

    def advance(self) -> None:
        worker, progress = self.worker, self.progress
        if self.is_led:
            return
        if self._agreement and worker.step == self._agreement.rounds[-1]:
            self._report_worth(self._agreement)
        if self._must_count:
            self._reopen_if_grown()
        if self.choice or worker.size == 1 or (progress.link is None and self._is_only_process):
            return
        with self.stepper.watch:
            if progress.link is None:
                self._begin_trial()
            self._note_lap()
            if progress.link is not None and worker.step >= progress.decides_at:
                self._decide(progress.link)

    def allowed(self, choices: Iterable[Choice]) -> list[Choice]:
        """Return those that the scripts of all machines can take."""
        limits = self._limits()
        return [each for each in choices if not _objection(each, limits)]

    def take(self, choice: Choice, link: Link | None, expected_s: float) -> None:
        """Switch to what a split batch has chosen."""
        if choice != self.progress.running:
            self.stepper.reduction.reset()
            self._switch(choice)
        self.progress.link = link
        self.progress.expected_s = expected_s

    def state(self) -> dict[str, Any]:
        return asdict(self.progress) | {"link": self.progress.link and [*self.progress.link]}

    def method_in(self, state: Mapping[str, Any]) -> Method:
        return self._method(self._choice_in(state))

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take over the method of a checkpoint or of another worker. The caller starts it."""
        before, link = self.choice, state["link"] and Link(*state["link"])
        self._use(running := self._choice_in(state))
        self.progress, self._laps = Progress(**{**state, "running": running, "link": link}), []
        self._watch_agreement()
        if self.choice and self.choice != before and not self.is_led:
            self._stop_timing()
            self.say(f"keeps the earlier choice: {report.call(running, self.others)}")

    def _choice_in(self, state: Mapping[str, Any]) -> Choice:
        saved = Choice(**state["running"])
        return replace(saved, by_speed=saved.by_speed and self.settings.by_speed)

    def _follow_wrappers(self, follow: Callable[[], None]) -> None:
        """A script may wrap its model in DDP after the trial was chosen."""
        follow()
        if not self.worker.step and self.stepper.reduction.wrappers.strays():
            with plain_arithmetic(self.stepper.flat.device):
                self._switch(Choice())

    def _count_present(self) -> int:
        return len(self.worker.mesh.rows_in(self.worker.peers.table([0])))

    def _reopen_if_grown(self) -> None:
        """Plain AllReduce waits for an added machine's link in every step. It also has no state that would be lost."""
        with self.stepper.watch:
            present = self._count_present()
        if present > self._workers:
            self.say(f"chose for {self._workers} machines. Now there are {present}, so it measures again")
            progress, self._laps = self.progress, []
            progress.link = progress.expected_s = progress.forecast = None

    def _begin_trial(self) -> None:
        worker, progress, total = self.worker, self.progress, self._steps_left
        start_s, budget_s = worker.clock.now(), min(TRIAL_S, TRIAL_S_PER_STEP * total)
        if (link := measure_link(worker, measuring.model_bytes(worker), budget_s / 10)) is None:
            return
        facts = measuring.with_memory(measuring.before_any_step(worker, link, total), worker)
        # Activations may yet fill a GPU, so there the trial keeps its state on the host.
        facts = replace(facts, free_sizes=0 if facts.may_offload else facts.free_sizes - UNSEEN_MEMORY)
        limits = self._limits()
        allowed = [each for each in choosing.trials(facts) if not _objection(each, limits)] or [progress.running]
        sending_s = {each: choosing.sending_s(each, facts) for each in allowed}
        trial = min(allowed, key=lambda each: max(budget_s, TRIAL_STEPS * sending_s[each]))
        spare = total // (TOP_K_PART if trial.kept else TRIAL_PART)
        steps = max(FEWEST_TRIAL_STEPS, min(TRIAL_STEPS, int(TRIAL_S / sending_s[trial]), spare))
        if steps * sending_s[trial] > 2 * TRIAL_S:
            self.say(f"first times {steps} steps, each of which will send for about {sending_s[trial]:.0f} s")
        progress.link, progress.decides_at, self._laps = link, worker.step + steps, []
        self._switch(trial)
        progress.measuring_s += worker.clock.now() - start_s

    def _note_lap(self) -> None:
        worker, laps = self.worker, self._laps
        if not laps and not worker.loop:  # otherwise the loop starts and stops it
            worker.stopwatch.start()
        if not laps or laps[-1].step != worker.step:
            laps.append(measuring.Lap.of(worker))
            del laps[: -TRIAL_STEPS - 1]

    def _stop_timing(self) -> None:
        if not self.worker.loop:
            self.worker.stopwatch.stop()

    def _decide(self, link: Link) -> None:
        worker, progress, start_s = self.worker, self.progress, self.worker.clock.now()
        present = self._count_present()
        if not 2 <= present <= link.workers:  # the link of a worker that comes later may be slower
            progress.link = None
            return
        known = measuring.before_any_step(worker, link, self._steps_left)
        if (facts := measuring.with_steps(known, worker, self._laps, progress.running, present)) is None:
            progress.decides_at = worker.step + FEWEST_TRIAL_STEPS
            return
        limits, facts = self._limits(), measuring.with_memory(facts, worker)
        freed = 0 if progress.running.offload else choosing.more_memory(progress.running, facts)
        facts = replace(facts, free_sizes=facts.free_sizes + freed, by_speed=self.settings.by_speed)
        if _objection(Choice(), limits) or not choosing.is_fast(facts):
            facts = measuring.with_costs(facts, worker)
        ranking = choosing.ranked(facts)
        best = next(each for each in ranking if not _objection(each.choice, limits))
        waited_s = (len(self._laps) - 1) * (facts.measured_s.get(progress.running, facts.step_s) - facts.step_s)
        self._stop_timing()
        if progress.running.compression == "power_sgd" and best.choice != progress.running:
            self._undo_rounding()
        self._switch(best.choice)
        progress.expected_s, progress.forecast = best.step_s, [best.speedup, best.throughput, best.span]
        self._watch_agreement()
        progress.measuring_s += worker.clock.now() - start_s + waited_s
        self._report(link, facts, best, _objection(ranking[0].choice, limits))

    def _undo_rounding(self) -> None:
        """Unequal machines round PowerSGD's products differently. The next method would keep that for good."""
        if not count_if_equal(self.stepper, self.stepper.flat.read()):
            put_average(self.stepper)

    def _report(self, link: Link, facts: Facts, best: choosing.Estimate, limit: str | None) -> None:
        flat = self.stepper.flat
        if not limit and choosing.ranked(replace(facts, free_sizes=float("inf")))[0].speedup > best.speedup:
            limit = "a faster method needs more memory"
        free_bytes = facts.free_sizes * len(flat.home) * max(4, flat.dtype.itemsize)
        collectives = min((b.collectives - a.collectives for a, b in pairwise(self._laps)), default=0)
        line = report.line(link, facts, best, free_bytes, limit, collectives)
        explicit = "flags are" if self.others is None else "call is"
        self.say(f"{line}. The explicit {explicit} {report.call(best.choice, self.others)}")

    def _expected(self) -> choosing.Estimate | None:
        progress = self.progress
        if progress.expected_s is None or progress.forecast is None:
            return None
        expected = choosing.Estimate(progress.running, progress.expected_s, *progress.forecast)
        return expected if progress.worth is None else choosing.with_worth(expected, progress.worth, self._workers)

    def _watch_agreement(self) -> None:
        """We know what the agreement predicts only for sparseloco, with workers that take equally many steps.

        Whether a worker measures must follow from `progress` alone, which a returning worker shares with the others.
        """
        choice, worker = self.choice, self.worker
        self._agreement = worker.on_change = None
        if choice and choice.period and choice.method == "sparseloco" and not choice.by_speed:
            rounds = measured_rounds(self.settings.total_steps, choice.period)
            if self._expected() and rounds and self.progress.worth is None:
                self._agreement = Agreement(worker, rounds, self._workers)
                worker.on_change = self._agreement.note

    def _report_worth(self, agreement: Agreement) -> None:
        with self.stepper.watch:
            self.progress.worth = worth = agreement.worth()
        self._watch_agreement()
        if worth is not None and (expected := self._expected()):
            self.say(report.line_on_worth(worth, self._workers, expected))

    def _limits(self) -> dict[str, set[str]]:
        """Return the reasons that hold in any process, each with the kinds of choice that it rules out."""
        behaviours, wrappers = self.stepper.inner.behaviours, self.stepper.reduction.wrappers
        is_local = not any(each.communicates or each.undoes_moves for each in behaviours)
        is_untested = is_local and not all(each.is_known for each in behaviours)
        were_scaled_apart = self.has_scaler and self.progress.running.compression is not None and not self.is_led
        has_momentum = any(group.get("momentum") for group in self.stepper.inner.groups)
        possible = {
            "your optimizer needs the same gradient on all workers": (not is_local, OWN_STEPS),
            "your optimizer could not be tested for local steps": (is_untested, OWN_STEPS),
            "your optimizer takes several gradients per step": (self.stepper.inner.calls_closure, OWN_MEAN),
            "your loop uses DDP's join()": (wrappers.join is not None, OWN_STEPS),
            "DDP also averages another optimizer's parameters": (bool(wrappers.strays()), OWN_STEPS | OWN_MEAN),
            "step_ahead is less stable under SGD with momentum": (has_momentum, {"ahead"}),
            "step_ahead cannot copy your optimizer's state": (not has_plain_state(self.stepper.inner), {"ahead"}),
            "the workers' GradScalers may already differ": (were_scaled_apart, {"plain"}),
        }
        votes = measuring.of_all(self.worker, [holds for holds, _ in possible.values()]).any(0).tolist()
        return {why: kinds - {_kind(self.progress.running)} for why, (_, kinds) in compress(possible.items(), votes)}

    def _method(self, choice: Choice) -> Method:
        settings = choice.settings | {"by_speed": choice.by_speed}
        compression, worker = choice.arguments.get("compression"), self.worker
        present = 2 if worker.mesh.may_grow else None  # the choice already suits those that were there
        return make_method(choice.method, settings, None, compression, worker.size, None, present)

    def _use(self, choice: Choice) -> None:
        if choice != self.progress.running:
            self.stepper.replace_method(self._method(choice), choice.offload)
            self.progress.running = choice

    def _switch(self, choice: Choice) -> None:
        if choice != self.progress.running:
            self._use(choice)
            self.stepper.start(Boundary(steps=self.worker.step))

    def say(self, text: str) -> None:
        """Workers that may fail have separate logs, so each machine says it."""
        mesh = self.worker.mesh
        if mesh.local_rank == 0 and mesh.worker == (mesh.node.ranks[0] if mesh.is_elastic else 0):
            log.warning('distsgd: "%s" %s', AUTO, text)


def _refuse_sparse_gradients(model: nn.Module) -> None:
    for name, module in model.named_modules():
        if isinstance(module, nn.Embedding | nn.EmbeddingBag) and module.sparse and module.weight.requires_grad:
            problem = f'{name or "it"} has sparse gradients, which "{AUTO}" cannot average in its first steps'
            raise ConfigError("model", ..., problem, 'use sparse=False, or name "local_sgd" or "diloco"')


def _kind(choice: Choice) -> str:
    if choice.bits:
        return "ahead"
    return "periodic" if choice.period else "compressed" if choice.compression else "plain"


def _objection(choice: Choice, limits: Mapping[str, set[str]]) -> str | None:
    return next((why for why, kinds in limits.items() if _kind(choice) in kinds), None)
