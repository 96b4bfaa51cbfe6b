"""An added machine's side of a step: it reports, takes the order, and ends the step as the first machine closes it."""

from distsgd.core.elastic.spool import Spool
from distsgd.core.environment import env
from distsgd.split_batch.checks.probes import Probe
from distsgd.split_batch.dealer import Dealer
from distsgd.split_batch.led.inbox import Inbox
from distsgd.split_batch.led.messages import AT_CLOSE, REPORT, Closing, Dismissal, Order, OrderKind, StepStatus


class AddedMachine:
    """A machine that takes orders, during one of its lives. Only its first process has one."""

    def __init__(self, dealer: Dealer, inbox: Inbox) -> None:
        self.dealer = dealer
        self.inbox = inbox
        self.is_astray = False  # it has taken a step that may not be the first machine's
        self.doubts = 0  # see `StepStatus`
        self._worker = dealer.stepper.worker
        self._checked_step = -1
        self._probe = Probe()
        self._link_s = 0.0

    def order(self) -> Order:
        """Wait for what to do in the coming step."""
        inbox = self.inbox
        step = self._worker.step
        self._report()
        is_gone = not inbox.membership.are_members(inbox.leader, inbox.membership.name)
        if inbox.membership.is_member and (urgent := inbox.urgent) and (urgent.kind != OrderKind.END or is_gone):
            return urgent
        if is_gone or (order := inbox.next_order()) is None:
            inbox.follow_new_leader()
            return Order(OrderKind.AGAIN, step)
        if order is inbox.urgent:
            return order
        if self.is_astray or order.step != step or order.kind == OrderKind.CLOSE:
            return Order(OrderKind.LEAVE, step, {"why": Dismissal.BEHIND, "text": ""})
        inbox.take_order()
        inbox.join_team(order.details.get("team"), step)
        if self._worker.rank in order.details.get("checked", ()):
            self._checked_step = step
            self._probe = self.dealer.checker.probe = Probe()
        return order

    def _report(self) -> None:
        dealer = self.dealer
        weights = dealer.checker.drift.sample() if dealer.settings.check else []
        if self._checked_step == self._worker.step - 1:
            self._probe = dealer.checker.probe
        self.inbox.send(
            (REPORT,),
            StepStatus(
                self._worker.step,
                dealer.report().row,
                weights,
                self._checked_step,
                self._probe.row,
                self.doubts,
                self._link_s,
            ),
        )

    def closing(self) -> tuple[Closing, Spool | None] | None:
        """Wait until the step is closed. Return that with any gradient, or None if it never will be."""
        inbox = self.inbox
        step = self._worker.step
        inbox.send((AT_CLOSE,), step)
        if (order := inbox.next_order()) is None or (order.kind, order.step) != (OrderKind.CLOSE, step):
            return None
        inbox.take_order()
        closing = Closing(**order.details)
        if not closing.pieces:
            return closing, None
        begun_s = env.now()
        gradient = inbox.tensors(closing.pieces)
        self._link_s = env.now() - begun_s
        return (closing, gradient) if gradient else None
