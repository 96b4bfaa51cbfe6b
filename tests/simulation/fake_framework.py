"""A small framework that drives a `Participant` on simulated machines, as the adapters of the real ones do."""

import torch
from scenarios import METHODS

from distsgd import DistributedOptimizer
from distsgd.own_loop.script.fingerprints import checksum
from distsgd.participant.optimizer import participant_of
from distsgd.participant.plan import Plan, Turn

EVALUATE_EVERY = 7


class Framework:
    """One start of one machine. It counts its own steps, and keeps a frozen teacher and a moving average."""

    def __init__(self, training, rank, scaler=None):
        scenario = training.scenario
        self.training = training
        self.rank = rank
        self.scaler = scaler
        self.count = 0
        self.model = torch.nn.ParameterDict({name: torch.zeros(scenario.values) for name in ("weights", "teacher")})
        self.model.teacher.requires_grad_(False)
        self.ema = [torch.zeros(scenario.values)]
        settings = METHODS.get(scenario.method, {"total_steps": 2000}) | scenario.settings
        team = {"elastic": "run", "rank": rank, "workers": scenario.workers, "timeout_s": scenario.timeout_s}
        inner = torch.optim.SGD([self.model.weights], 0.05)
        self.optimizer = DistributedOptimizer(inner, self.model, scenario.method, **settings, **team)
        self.participant = participant_of(self.optimizer)
        shared = [self, *filter(None, [scaler])]
        self.participant.begin(Plan(total=scenario.steps, shared=shared, variables=lambda: {"ema": self.ema}))

    def state_dict(self):
        return {"count": self.count}

    def load_state_dict(self, state):
        self.count = state["count"]

    def fit(self, asks_at=None, breaks_at=None, after_step=lambda _: None):
        """It may ask the others to stop, as a callback does, or leave its loop at once, as a script does."""
        participant = self.participant
        try:
            while self.count < self.training.scenario.steps and (turn := participant.begin_step()) is not Turn.END:
                assert self.count == participant.completed_steps
                if turn is Turn.JUMP:
                    self.ema[0].zero_()  # as a callback does that begins again
                    continue
                self._step()
                after_step(self)
                if self.count == breaks_at:
                    participant.show_average()
                    self.training.models[self.rank] = self._result(finishes_later=True)
                    return
                if self.count % EVALUATE_EVERY == 0:
                    with participant.averaged():
                        assert {*participant.gather(self.count).values()} == {self.count}
                if participant.request_stop(self.count == asks_at):
                    break
            participant.finish()
            self.training.models[self.rank] = self._result()
        finally:
            participant.close()

    def _step(self):
        """Autograd is left out, because a greenlet must not wait inside it."""
        world = self.training.world
        weights = self.model.weights
        trouble = self.training.troubles.pop(self.rank, None)
        world.sleep(self.training.scenario.step_s * world.running.random.uniform(0.9, 1.1))
        weights.grad = weights.detach() - torch.arange(len(weights)).mul(self.count + 1 + self.rank / 7).sin()
        if trouble and trouble.kind == "stuck":
            world.sleep(trouble.lasts_s)
        elif trouble:
            weights.grad[0] = torch.nan
        if self.scaler:
            weights.grad = self.scaler.scale(weights.grad)
            self.participant.drop_batch()  # this averages, as the end of a backward pass would
            self.scaler.step(self.optimizer)
            self.scaler.update()
        else:
            self.participant.step()
        weights.grad = None
        self.count += 1
        for mean in (self.ema[0], self.model.teacher):
            mean.lerp_(weights.detach(), 0.1)

    def _result(self, finishes_later=False):
        tensors = torch.cat([*self.model.parameters(), *self.ema]).detach()
        if finishes_later:
            self.training.world.sleep(5)
            self.participant.finish(as_it_is=True)
        return self.participant.completed_steps, checksum(tensors)
