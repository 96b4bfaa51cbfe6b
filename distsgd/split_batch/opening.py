"""Gets a machine its deal before each step: by an order, or together with the others. Or it sends the machine away."""

from collections.abc import Callable
from typing import NoReturn

from distsgd.core.joined import noting_refusals
from distsgd.errors import ConfigError, LoopError
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.elastic.ownership import FIRST
from distsgd.own_loop.steps import plain_arithmetic
from distsgd.split_batch.checks.checker import DRIFTED, WrongMachineError
from distsgd.split_batch.checks.checking import REMEDY
from distsgd.split_batch.dealer import Dealer
from distsgd.split_batch.led.messages import Dismissal, Order, OrderKind
from distsgd.split_batch.led.orders import Orders
from distsgd.split_batch.lockstep.agreement import Lockstep
from distsgd.split_batch.messages import RESTS
from distsgd.split_batch.standby import Standby

PROVEN_STEPS = 8  # a machine that has worked for so long has probably slowed down only for a while
BEHIND = "it has fallen too far behind the first machine"


class Opening:
    """All processes of the machine call each method together."""

    def __init__(self, loop: ElasticLoop, orders: Orders, on_standby: Callable[[str | None], None]) -> None:
        self.loop = loop
        self.orders = orders
        self.dealer: Dealer = orders.dealer
        self._stepper = loop.stepper
        self._lockstep = Lockstep(orders.dealer)
        self._standby = Standby(loop, on_standby)

    def needs_trial(self) -> bool:
        """Return whether this machine must time itself. Before it joins, this waits if it could not help."""
        loop = self.loop
        dealer = self.dealer
        is_untimed = self._can_time_itself and not dealer.speed.whole_s
        if loop.transport is not None:
            is_in_lockstep = not (self.orders.are_given or self._begins_led)
            return (
                is_untimed and is_in_lockstep and loop.local.of_first(len(loop.transport.membership.view.members) > 1)
            )
        if dealer.settings.quotas or loop.worker.rank == FIRST:
            return False
        while not is_untimed and self._standby.holds_back(dealer.own):
            dealer.speed.forget()
            is_untimed = self._can_time_itself
        return is_untimed

    @property
    def _can_time_itself(self) -> bool:
        options = self.dealer.options
        return options.is_free and not (options.together or self.dealer.settings.quotas)

    @property
    def _begins_led(self) -> bool:
        """If machines begin together, "auto" first measures their links."""
        dealer = self.dealer
        return dealer.agreed.deal is None and dealer.may_be_led and dealer.chooser is None

    def open(self, is_repeat: bool) -> bool:
        """Return False if the step cannot begin yet. The machine must then pass the top of its loop again."""
        dealer = self.dealer
        if not self.orders.are_given and self._lockstep.stays_alone():
            self._standby.publish(dealer)
            return True
        with plain_arithmetic(self._stepper.flat.device), self._stepper.watch:
            order = self._agree(is_repeat)
        if order.kind != OrderKind.WORK:
            self._turn_away(order)
            return False
        if dealer.speed.is_settled and not dealer.agreed.is_guess and (self.orders.leads or not self.orders.are_given):
            self._standby.publish(dealer)
        return True

    def _agree(self, is_repeat: bool) -> Order:
        dealer = self.dealer
        orders = self.orders
        membership = self.loop.lifecycle.membership
        if self._begins_led and not orders.are_given and self.loop.local.of_first(len(membership.view.members) > 1):
            orders.begin()
        if orders.are_given and (order := self._next_order(is_repeat)).kind != OrderKind.MEET:
            return order
        step = self.loop.worker.step
        if why := self._deal(is_repeat) if self._lockstep.is_due else None:
            return Order(OrderKind.LEAVE, step, {"why": self._exit_for(why), "text": why})
        is_chosen = dealer.chooser is None or dealer.agreed.chosen_for_s > 0
        is_calm = len(dealer.machines) > 1 and not (is_repeat or dealer.agreed.is_testing)
        if is_chosen and is_calm and self._lockstep.are_all_leadable and dealer.may_be_led:
            orders.begin(known=[each.rank for each in dealer.machines])
            return self._agree(is_repeat)
        self.prepare_sums()
        return Order(OrderKind.WORK, step)

    def _next_order(self, is_repeat: bool) -> Order:
        """Inside a step, a machine cannot leave. It then ends that step alone."""
        orders = self.orders
        while (
            (order := orders.next()).kind != OrderKind.WORK
            and is_repeat
            and not (orders.leads and order.kind == OrderKind.MEET)
        ):
            if order.kind != OrderKind.AGAIN:
                assert self.loop.transport is not None
                self.loop.transport.guard.withdraw("cannot follow")
        if order.kind == OrderKind.WORK:
            self.prepare_sums()
            if order.details["is_usual"]:
                self.dealer.announce()
            if self.loop.worker.rank in order.details["resting"]:
                self.dealer.announcer.say_once(RESTS)
        return order

    def prepare_sums(self) -> None:
        """A machine that shares no sum in this step keeps its gradients to itself."""
        deal = self.dealer.agreed.deal
        assert deal is not None
        has_no_sum = len(deal.ranks) == 1 or self.loop.worker.rank not in deal.ranks
        self._stepper.reduction.stay_inside(has_no_sum and self._stepper.method.shares_gradients)

    def _deal(self, is_repeat: bool) -> str | None:
        try:
            return self._lockstep.deal(is_repeat)
        except WrongMachineError as error:
            self._refuse(str(error))

    def _exit_for(self, why: str) -> Dismissal:
        if why == DRIFTED:
            return Dismissal.DRIFTED
        return Dismissal.COSTLY if self._lockstep.blames_link else Dismissal.SLOW

    def _turn_away(self, order: Order) -> None:
        loop = self.loop
        if order.kind == OrderKind.END:
            loop.withdraw("takes the final model")
        elif order.kind == OrderKind.LEAVE:
            self._leave(Dismissal(order.details["why"]), order.details["text"])
        elif loop.transport:  # no step has begun, so its state still stands for all
            loop.transport.has_synchronized = loop.lifecycle.has_met

    def _leave(self, why: Dismissal, text: str) -> None:
        dealer = self.dealer
        if why is Dismissal.DRIFTED and not text and (problem := dealer.checker.drift.own_problem()):
            self._refuse(problem)
        if why is Dismissal.WRONG:
            self._refuse(text)
        if why in (Dismissal.DRIFTED, Dismissal.BEHIND):
            self.loop.peer.say(f"joins again, because {DRIFTED if why is Dismissal.DRIFTED else BEHIND}")
            self.loop.withdraw("has drifted" if why is Dismissal.DRIFTED else "has fallen behind")
            return
        may_recover = self._can_time_itself or dealer.speed.timed_steps > PROVEN_STEPS
        if self._standby.leave(text, may_recover and why is Dismissal.SLOW):
            dealer.speed.forget()

    def _refuse(self, problem: str) -> NoReturn:
        is_suspect = self.orders.added.doubts > 0
        self.loop.withdraw("computes something else")
        if is_suspect:  # its launcher starts it again
            raise LoopError(f"this machine {problem}")
        with noting_refusals():
            raise ConfigError("the script", ..., problem, REMEDY) from None
