"""The scores that a run must ask for: the norm of the full gradient, the clients' own models, and a user's function.

Real processes and both engines compute them here. None of them changes the model, its buffers or a random stream.
"""

import copy
import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import astuple, dataclass
from functools import cached_property, partial
from statistics import fmean, pstdev
from typing import Any, cast

import torch
from torch import Tensor

from distsgd.core.federated.federation import Federation, RoundState
from distsgd.core.federated.roster import Roster
from distsgd.core.layers import placed
from distsgd.core.member import Buffers
from distsgd.models.layers import set_dropout_generator
from distsgd.runner.data.dataset import Batch
from distsgd.runner.data.own_samples import OwnSamples
from distsgd.runner.data.sampling import Sampler
from distsgd.runner.data.scored import Scored
from distsgd.runner.problems.own_scores import KEY, OwnScores, Scores
from distsgd.runner.problems.problem import Problem, copied, set_buffers
from distsgd.runner.problems.randomness import all_seeded, generator, kept_generators
from distsgd.runner.resolving.factories import make_algorithm, problem_on
from distsgd.runner.runs.files import Row, finite
from distsgd.runner.runs.own_values import check_name
from distsgd.runner.settings.schema import Config
from distsgd.runner.training.saving import Weights

Holding = Callable[[Buffers], Problem]  # returns a problem whose model has these buffers
OwnModels = Iterable[tuple[int, Callable[[], Weights]]]  # clients, each with what makes its own model
ClientScores = tuple[int, Sequence[float] | None, Scores]  # a client, the fields of its `Score`, and a user's scores
BACKWARD_MEMORY = 16  # a backward pass is taken to need so many times the memory of a forward pass


@dataclass
class _Repeatable:
    """Batches that a user's function can go through several times."""

    make: Callable[[], Iterator[Batch]]

    def __iter__(self) -> Iterator[Batch]:
        return ((inputs.clone(), targets.clone()) for inputs, targets in self.make())


class FurtherScores:
    """The pieces of these scores for one run. Each process or thread computes some, and `row` joins them."""

    def __init__(self, config: Config, sampler: Sampler, scored: Scored, problem: Problem, holding: Holding) -> None:
        self.config, self.sampler, self.scored = config, sampler, scored
        self.problem, self.holding = problem, holding
        self.function = OwnScores(config.problem.scores) if config.problem.scores else None
        self.is_personal = config.evaluated_model == "personal"
        self.clients = config.clients or config.workers
        self.are_workers = not (config.clients or config.is_federated)  # whether each worker is one client
        self._by_client = self.function if self.function and self.function.is_by_client else None

    def takes_gradient(self, last: bool) -> bool:
        when = self.config.evaluation.full_gradient
        return not self.config.is_analytic and (when == "always" or (last and when == "end"))

    def gradient_part(self, model: Weights, part: int, parts: int) -> tuple[Tensor, float]:
        """Return the gradient of the summed loss of a part of the training set, and the number of its terms."""
        config, scored = self.config, self.scored
        size = max(config.batch_size // config.problem.accumulate, scored.batch_size // BACKWARD_MEMORY)
        with kept_generators():  # a user's dataset may draw from them
            batches = scored.batches(scored.all_training, part, parts, size)
            return self.holding(model.buffers).summed_gradient(model.x, batches)

    def of_model(self, model: Weights) -> Scores:
        """Return the user's scores of the run's scored model."""
        if self.function is None or self._by_client:
            return {}
        scored = self.scored
        return self._call(model, 0, partial(scored.held_out, 0, 1), lambda: scored.batches(scored.all_training))

    def own_models(self, clients: Iterable[int], server: Weights, state: object) -> OwnModels:
        """Name the models of clients that take turns. Unless a `RoundState` says otherwise, each has the server's."""

        def own(client: int) -> Weights:
            if not isinstance(state, RoundState):
                return server
            x, statistics = self._federation.own_model(client, server.x, state)
            return Weights(x, server.buffers | statistics)

        return ((client, partial(own, client)) for client in clients)

    @cached_property
    def _federation(self) -> Federation:
        problem, method = self.problem, cast("Any", make_algorithm(self.config))
        return Federation(method, Roster(1), 0, problem.x0, placed(problem.layers), problem.buffers())

    def of_clients(self, models: OwnModels) -> list[ClientScores]:
        """Score the own models of those of these clients that have held-out samples."""
        found: list[ClientScores] = []
        with kept_generators():
            for client, make in models if self.is_personal or self._by_client else ():
                if len(self._samples.held[client]):
                    model, score = make(), None
                    test, train = partial(self._samples.held_out, client), partial(self._samples.trained, client)
                    if self.is_personal:
                        score = astuple(self.holding(model.buffers).evaluate(model.x, test()))
                    found.append((client, score, self._call(model, client, test, train) if self._by_client else {}))
        return found

    def row(self, of_model: Scores, of_clients: Iterable[ClientScores]) -> Row:
        """Return the entries of an evaluation."""
        clients = sorted(of_clients, key=lambda each: each[0])
        own = of_model
        if self._by_client and clients:
            samples = [len(self._samples.held[client]) for client, *_ in clients]
            with self._seeded(-1):
                own = self._by_client.combined([scores for *_, scores in clients], samples)
        for name in own:
            check_name(name, KEY)
        personal = _personal([score for _, score, _ in clients if score and score[2]])
        return personal | {name: finite(value) for name, value in sorted(own.items())}

    @cached_property
    def _samples(self) -> OwnSamples:
        return OwnSamples(self.config, self.sampler, self.scored)

    @cached_property
    def _spare(self) -> tuple[Problem, Buffers]:
        """A model that only the user's function sees, so that it may train it. Also its first buffers."""
        built = problem_on(self.scored.dataset, self.config, self.problem.device)
        built = copy.deepcopy(built) if built.shares_layers_with(self.problem) else built
        return built, dict(built.model.named_buffers())

    def _call(self, model: Weights, client: int, *samples: Callable[[], Iterator[Batch]]) -> Scores:
        assert self.function is not None
        with self._seeded(client), torch.enable_grad():
            spare, first_buffers = self._spare
            spare.look_at(model.x.clone())
            statistics = {name: each for name, each in model.buffers.items() if each.is_floating_point()}
            set_buffers(spare.model, copied(first_buffers | statistics))
            for parameter in spare.parameters:
                parameter.requires_grad, parameter.grad = True, None
            set_dropout_generator(spare.model, generator(self.config.seed, "scores", client, device=spare.device))
            test, train = map(_Repeatable, samples)
            return self.function(model=spare.model.eval(), test=test, train=train, client=client)

    def _seeded(self, client: int) -> AbstractContextManager[None]:
        return all_seeded(self.config.seed, "scores", client, device=self.problem.device)


def are_asked_for(config: Config) -> bool:
    takes_gradient = config.evaluation.full_gradient != "never" and not config.is_analytic
    return takes_gradient or bool(config.problem.scores) or config.evaluated_model == "personal"


def _personal(scores: Sequence[Sequence[float]]) -> Row:
    if not scores:
        return {}
    correct, loss, samples, in_top5 = map(sum, zip(*scores, strict=True))
    top1 = [own_correct / own_samples for own_correct, _, own_samples, _ in scores]
    row: Row = {"top1_personal": correct / samples, "loss_personal": finite(loss / samples)}
    row |= {"top1_personal_mean": fmean(top1), "top1_personal_std": pstdev(top1), "top1_personal_worst": min(top1)}
    percents = Counter(int(100 * own_correct // own_samples) for own_correct, _, own_samples, _ in scores)
    row["client_top1"] = ",".join(f"{percent}:{count}" for percent, count in sorted(percents.items()))
    return row if math.isnan(in_top5) else row | {"top5_personal": in_top5 / samples}


def gradient_norm(norm: float, terms: float) -> Row:
    """Return the entry for the norm of the mean over parts of their summed gradients, and the mean of their terms."""
    return {"full_gradient_norm": finite(norm / terms)}


def quadratic_gradient_norms(config: Config, problems: Sequence[Any], xs: Tensor) -> list[Row]:
    """Return the entry of each run at its point of `xs` (runs, d). For quadratics it is so cheap that all get it."""
    if config.problem.kind != "quadratic":
        return [{}] * len(xs)
    errors = xs.double() - torch.stack([each.optimum for each in problems])
    gradients = (torch.stack([each.hessian for each in problems]) * errors[:, None]).sum(2)
    return [gradient_norm(norm, 1) for norm in gradients.square_().sum(1).sqrt_().tolist()]
