"""Shows the machines' mean in the model when a plain script is about to evaluate or save it."""

import re

from distsgd.core.variables import counts_named
from distsgd.integrations.pytorch.loops import call_site
from distsgd.integrations.pytorch.stepping import Stepping

PERIOD = re.compile(r"(eval|val\w*|test|save|ckpt|checkpoint)_(interval|every|steps|freq)\w*", re.IGNORECASE)
ONLY_OWN = (
    "evaluates or saves ITS OWN WEIGHTS instead of the mean, because only some of its processes do so. "
    "Call model.eval() in all processes first"
)


class Showing:
    """The part that decides when. A line that reads the model after each step only updates a moving average."""

    def __init__(self, stepping: Stepping, total: int | None) -> None:
        self.stepping = stepping
        self.loop = stepping.loop
        self.total = total
        self._periods = [count for name, count in counts_named().items() if count > 2 and PERIOD.fullmatch(name)]
        self._last_steps: dict[object, int] = {}  # by line
        self._has_said = False

    def before_reading(self) -> None:
        loop = self.loop
        participant = loop.participant
        site = call_site()
        is_routine = loop.counted - self._last_steps.get(site, -2) < 2
        self._last_steps[site] = loop.counted
        if is_routine or self.stepping.backward_passes:
            return
        loop.files.prepare()
        if loop.is_idle:
            loop.show_average()
            return
        loop.begin_evaluation()
        if loop.has_stepped and participant.takes_local_steps and not (participant.shows_average or self._has_said):
            self._has_said = True
            participant.say(ONLY_OWN)

    def after_step(self) -> None:
        """The first process may evaluate alone, so foresee that. Scripts count their steps from 0 or from 1."""
        participant = self.loop.participant
        if participant.processes.count > 1 and participant.takes_local_steps and not self.loop.is_idle:
            steps = participant.completed_steps
            if any(steps % period < 2 for period in filter(None, [*self._periods, self.total])):
                participant.show_average()
