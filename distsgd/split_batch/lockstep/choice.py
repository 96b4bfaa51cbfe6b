"""What "auto" does with a split batch: it takes the most exact way that the link carries."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from distsgd.algorithms.compression.rotation import INTERVALS, Rotated
from distsgd.core.choosing import INTEGERS, Choice, Facts, added_s
from distsgd.own_loop.auto import facts as measuring
from distsgd.own_loop.auto import report
from distsgd.own_loop.auto.chooser import Chooser
from distsgd.own_loop.auto.links import measure_link
from distsgd.own_loop.mean_model.averaging import put_average
from distsgd.split_batch.lockstep.worths import OF_PERIOD, worth_of
from distsgd.split_batch.quotas import Deal, Machine, Step, alone_s

LOCAL = "split_local_sgd"
AHEAD = "step_ahead"
ROTATED = "rotated"
CODING_S = 1e-8  # for each value on a CPU. A GPU's time hardly counts
ROTATING_S = 1e-8  # likewise, for each message of step_ahead, and as much for its other work
POLLS = 3  # in a step with a mean gradient
FEWEST_ROUNDS = 8
SPARE = 1.1  # a link is measured only roughly
LEAD = 1.05  # a way must be so much better than a safer one, or than the running one


class Way(NamedTuple):
    """A method, with the expected time and worth of its steps."""

    choice: Choice
    step_s: float
    worth: float

    @property
    def cost(self) -> float:
        """The exact way is the safest. Local steps are the least safe, because there is no way back from them."""
        risk = 0 if self.choice == Choice() else 2 if self.choice.period else 1
        return self.step_s / self.worth * LEAD**risk


def more_memory(choice: Choice) -> float:
    """Return the model sizes that it needs beyond a step alone, as in docs/compatibility.md."""
    if choice.bits:
        return 2 + choice.bits / 4
    return 5.2 if choice.overlap else 3.2 if choice.period else 1.5 if choice.compression else 0.0


def ways(machines: Sequence[Machine], step: Step, facts: Facts) -> Iterator[Way]:
    computing_s = Deal.best(machines, step._replace(turns=1)).seconds()
    last_pass = replace(facts, step_s=computing_s / max(1, step.batches / sum(each.processes for each in machines)))
    if step.units > 1:
        for choice in (Choice(), Choice(compression="int8")):
            step_s = computing_s + POLLS * facts.latency_s + added_s(choice, last_pass)
            yield Way(choice, step_s, worth_of(choice, facts.workers))
        yield from _ahead(computing_s + facts.codec_s[ROTATED], facts)
    sending_s = facts.latency_s + facts.wire_s * INTEGERS["int8"] / facts.itemsize
    for period in OF_PERIOD:
        if period > max(FEWEST_ROUNDS, 2 * step.together, facts.total_steps / FEWEST_ROUNDS):
            return
        computing_s = Deal.best(machines, step._replace(turns=period)).seconds()
        for overlap in range(period):
            waiting_s = max(0.0, sending_s * facts.workers / 2 - overlap * computing_s) if overlap else sending_s
            step_s = computing_s + (waiting_s + facts.latency_s + facts.codec_s["int8"]) / period
            choice = Choice(LOCAL, "int8", period=period, overlap=overlap)
            yield Way(choice, step_s, worth_of(choice, facts.workers))


def _ahead(computing_s: float, facts: Facts) -> Iterator[Way]:
    """Yield the most bits that the link hides, or else all. Two gradients may be under way at once."""
    found = []
    for bits in sorted(INTERVALS, reverse=True):
        share = Rotated(bits).share * 4 / facts.itemsize
        wire_s = facts.wire_s * share * facts.workers / 2
        step_s = max(computing_s, SPARE * wire_s, (computing_s + facts.latency_s + wire_s) / 2)
        choice = Choice(AHEAD, ROTATED, bits=bits)
        if Rotated(bits).share * facts.workers < 2:
            found.append(Way(choice, step_s, worth_of(choice, facts.workers)))
    yield from [each for each in found if each.step_s == computing_s][:1] or found


def choose(
    chooser: Chooser, machines: Sequence[Machine], step: Step, are_new: bool, avoids_ahead: bool = False
) -> None:
    """Switch to the best way. All members call this right after a mean. Only links that `are_new` are measured."""
    stepper = chooser.stepper
    worker = stepper.worker
    computing_s = Deal.best(machines, step).seconds()
    if len(machines) == 1:
        chooser.take(Choice(), None, computing_s)
        return
    link = None if are_new else chooser.progress.link
    link = link or worker.wire.timed(lambda: measure_link(worker, measuring.model_bytes(worker), computing_s / 20))
    if link is None:  # a machine has left, so the next deal chooses again
        return
    facts = measuring.before_any_step(worker, link, chooser.settings.total_steps)
    has_cpu = bool(measuring.of_all(worker, [stepper.flat.device.type == "cpu"]).any())
    values = has_cpu * facts.nbytes / facts.itemsize
    codec_s = {"int8": CODING_S * values + 2 * link.latency_s, ROTATED: ROTATING_S * values * (facts.workers + 2)}
    facts = replace(facts, codec_s=codec_s)
    is_local = not stepper.method.shares_weights  # then the optimizers differ, so there is no way back
    found = {each.choice: each for each in ways(machines, step, facts) if each.choice.period or not is_local}
    found = {choice: each for choice, each in found.items() if not (avoids_ahead and choice.bits)}
    free = measuring.with_memory(facts, worker).free_sizes + more_memory(chooser.progress.running)
    if not (allowed := chooser.allowed(each for each in found if more_memory(each) <= free)):
        return
    best = min(map(found.__getitem__, allowed), key=lambda each: each.cost)
    running = None if stepper.method.shares_gradients else found.get(chooser.progress.running)
    if running and running.cost < LEAD * best.cost and best.choice != Choice():
        best = running
    if is_local and best.choice != chooser.progress.running:
        put_average(stepper)
    if are_new or best.choice != chooser.progress.running:
        chooser.say(report.line_on_split(link, best.choice, best.step_s, alone_s(machines, step)))
    chooser.take(best.choice, link, best.step_s)
