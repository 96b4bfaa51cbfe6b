"""The interface between an algorithm and the machine that runs it.

An algorithm is a dataclass of the paper's hyperparameters with one method, an async generator::

    async def run(self, worker: Worker) -> AsyncGenerator[Vector, None]:
        s = worker.restore(State(x=worker.initial()))
        while await worker.has_work():
            g = await worker.gradient(s.x)
            s.x = worker.descend(s.x, g)
            yield s.x

Always `await` a worker method that returns a `Handle`. A worker can only be interrupted at an `await`. `yield` ends a
step and hands the iterate to the runner. There is no event loop: a runtime drives the generator, on real processes or
on a virtual cluster, and the algorithm cannot tell which. For a synchronous method, `algorithms.stepwise` provides this
loop, and you write only the step.

Iterates and gradients are flat vectors of shape (d,). They are copy-on-write: you may change a vector in place after
you have sent, yielded or received it, and nobody else sees the change. But changing x between `gradient(x)` or
`mix(x, W)` and its `await` raises an error. Avoid changes through `x.data` or NumPy views, which cannot be detected.

To save memory, a method can give up vectors that it no longer needs: see `update`, `average`, `stored` and `kept`. If
its class declares `reuses_memory`, real processes then write the results over them. The numbers stay the same.
"""

from __future__ import annotations

import random
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Coroutine,
    Generator,
    Mapping,
    Sequence,
)
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, Protocol, TypeVar

from torch import Tensor

from distsgd.algorithms.topology import Graph, Mixing

Vector = Tensor
"""A flat vector of shape (d,)."""

Payload = tuple[Any, ...]
"""One message: a tuple of vectors and Python floats, such as a push-sum weight. Floats are sent as float64."""

Plus = tuple[Any, ...]
"""A term of the loss, and the other models whose outputs it needs: `(term, y, ...)`. See `Worker.gradient`."""

Symbols = dict[str, str]
"""Maps the symbols of a paper to the names of settings: `{"H": "period"}`."""

T_co = TypeVar("T_co", covariant=True)
S = TypeVar("S")


class Handle(Protocol[T_co]):
    """A pending result. `await` it for the value, or read `arrived` to check without waiting."""

    @property
    def arrived(self) -> bool: ...

    def __await__(self) -> Generator[Any, Any, T_co]: ...


class Mixed(Handle[Any], Protocol):
    """A round of gossip that is under way. `await` it for this worker's new vector."""

    def onto(self, y: Vector) -> Awaitable[Vector]:
        """Await this instead for y + (mixed - x), which takes one pass over each vector."""


@dataclass(frozen=True)
class Group:
    """The workers that take part in an all-reduce, as ascending ranks."""

    ranks: tuple[int, ...]

    def __post_init__(self) -> None:
        if list(self.ranks) != sorted(set(self.ranks)):
            raise ValueError(f"the ranks of a group must ascend without repeats: {self.ranks}")

    @property
    def size(self) -> int:
        return len(self.ranks)

    def __hash__(self) -> int:
        # This takes constant time, because one step can look up thousands of groups.
        return hash((len(self.ranks), self.ranks[:2]))


@dataclass
class LateStep:
    """A step that was postponed: the mean gradient, and the optimizer's settings of that time."""

    g: Vector | None  # None: no worker had a gradient
    rates: list[float]
    terms: dict[str, Any] = field(default_factory=dict)  # what else the runtime needs


class Layer(NamedTuple):
    """One parameter tensor of the model. `x[layer.place]` is its part of an iterate."""

    name: str
    shape: tuple[int, ...]
    place: slice


class Worker(Protocol):
    """One worker: a node or a GPU, as the configuration says. Ranks and sizes count workers, not processes."""

    @property
    def rank(self) -> int: ...

    @property
    def size(self) -> int:
        """The number of workers."""

    @property
    def everyone(self) -> Group:
        """All workers."""

    @property
    def node(self) -> Group:
        """The workers on this node, including this one."""

    def adjacent(self, size: int) -> Group:
        """Return this worker's group, if all are split into groups of so many adjacent ranks."""

    @property
    def absent(self) -> Collection[int]:
        """The workers that are known to be gone. It is empty unless failures.collective=continue."""

    @property
    def servers(self) -> tuple[int, ...]:
        """The ranks of the parameter servers, which follow the workers' ranks. Empty for a method without `serve`."""

    @property
    def graph(self) -> Graph:
        """The topology: `graph.at(k)` is the mixing matrix of step k."""

    @property
    def layers(self) -> Sequence[Layer]:
        """The layers of an iterate, in order. With problem=none there are 100 layers of equal size."""

    @property
    def lr(self) -> float:
        """The scheduled learning rate of the next step.

        Read it between `gradient` and `descend`. In a user's own training loop, it is not known any earlier.
        """

    @property
    def last_lr(self) -> float:
        """The learning rate of this worker's last mini-batch."""

    @property
    def progress(self) -> int:
        """The mini-batches done per worker. With `budget: shared` this is the average over all workers."""

    @property
    def epoch(self) -> float:
        """The same as `progress`, in epochs."""

    @property
    def last_loss(self) -> float:
        """The loss of this worker's last mini-batch."""

    @property
    def compute_s(self) -> float:
        """The seconds that this worker has spent computing, without waiting time."""

    @property
    def quota(self) -> float | None:
        """This worker's fraction of the step's samples, or None for equal parts. Read it after the gradient."""

    @property
    def samples(self) -> int:
        """The training samples of the client whose mini-batch came last. It is 1 in a user's own loop."""

    @property
    def weight(self) -> float:
        """That number over its mean among the workers. So the mean of `weight * x` is weighted by samples."""

    @property
    def clients(self) -> int:
        """The number of clients that this worker hosts. If a method reads this, each client stays on one worker."""

    @property
    def client(self) -> Tensor:
        """The last mini-batch's client among these, as a tensor of shape (1,). Use it to pick a row of a matrix."""

    def skip(self) -> None:
        """Skip the next mini-batch. The schedule advances as if a step had been taken."""

    def random(self, purpose: str, *keys: int) -> random.Random:
        """Return a random generator. Workers that pass the same purpose and keys get the same numbers."""

    def initial(self) -> Vector:
        """Return the initial model x0, which is the same on every worker. A server gets only its shard."""

    def restore(self, state: S) -> S:
        """Register the dataclass `state` for checkpoints. Return it, or the saved state if the run resumes.

        When a failed virtual worker restarts, `x` is replaced by a current iterate, and integer fields such as the
        step are copied from a running worker. The other fields stay as given.
        """

    def has_work(self) -> Handle[bool]:
        """Return whether there is another mini-batch for this worker."""

    def gradient(
        self, x: Vector, mean_over: Group | None = None, *, again: bool = False, plus: Plus | None = None
    ) -> Handle[Vector]:
        """Compute the gradient at x on this worker's next mini-batch. Each mini-batch is one step of the run.

        With `mean_over`, average it over that group. The all-reduce overlaps with the backward pass.
        With `again`, use the last mini-batch and its dropout masks once more. That takes time, but is no step.
        With `plus=(term, y, ...)`, add the mean of `term(outputs, targets, outputs at y, ...)` to the loss. The other
        models get no gradient, and compute in evaluation mode with this worker's BatchNorm statistics.
        """

    def descend(self, x: Vector, g: Vector, prepared: bool = False) -> Vector:
        """Return x after one local optimizer step, including momentum, weight decay, clipping and the schedule.

        The rate is that of the last mini-batch, however often this is called. Pass `prepared=True` if g is already
        clipped and includes weight decay.
        """

    def postpone(self, g: Vector) -> Handle[LateStep] | None:
        """Start the mean of the gradient g over all workers, for a later step. Return None if this worker is alone."""

    def descend_late(self, x: Vector, step: LateStep) -> Vector:
        """Return x after a postponed step, which is clipped as a whole. The schedule does not advance."""

    def descend_ahead(self, x: Vector, g: Vector) -> Vector:
        """Do what `descend` does, but leave the optimizer's state as it was."""

    def prepared(self, x: Vector, g: Vector, plain: bool = False) -> Vector:
        """Return g after clipping and weight decay at x. Use this before you sum or send gradients.

        AdamW applies its weight decay in the step, so it is not added here. Pass `plain=True` to add it anyway, if
        your method takes the step x - lr g itself.
        """

    def kept(self, x: Vector, over: Vector | None = None) -> Vector:
        """Return a snapshot of x. Memory is copied only if one of the two is changed in place.

        `over` is given up, and may take the snapshot.
        """

    def stored(self, x: Vector, over: Vector | None = None) -> Vector:
        """Return a snapshot of x, as `kept` does. With `offload`, it is in host memory.

        So pass it only to `update`, to `kept`, or as `since`.
        """

    def update(self, rule: Callable[..., Any], *vectors: Vector | None) -> Any:
        """Return `rule(*vectors)`. The rule computes new vectors entry by entry, so it can run on pieces of them.

        Its first result replaces the first vector, its second the second, and so on. These vectors are given up.
        A result that replaces None is `stored`.

        >>> s.x, s.m = worker.update(lambda x, m, g: (x - lr * (mu * m + g), mu * m + g), s.x, s.m, g)
        """

    @property
    def reuses_memory(self) -> bool:
        """Whether this worker overwrites the vectors that the method gives up."""

    @property
    def needs_since(self) -> bool:
        """Whether `since` can make a difference to a mean. If not, a method need not keep that vector."""

    @property
    def resumes(self) -> bool:
        """Whether `restore` has a saved state, and may be given None."""

    def forget(self) -> None:
        """Reset the local optimizer's state, such as its momentum. The schedule continues."""

    def record(self, **values: float | Tensor) -> None:
        """Note numbers for tables and figures. Each evaluation takes the mean of the workers' latest ones.

        Pass a tensor as it is, because `float` waits for a GPU and needs the event engine. A user's loop ignores them.

        >>> worker.record(drift=(x - mean).norm())
        """

    def merged(self, age: int) -> None:
        """Record the staleness of a value that was just merged: its age in steps or updates."""

    def exchange(
        self, outgoing: Mapping[int, Payload], incoming: Collection[int], like: Payload | None = None
    ) -> Handle[dict[int, Payload]]:
        """Send {receiver: payload} and receive from the ranks in `incoming`. Await it for {sender: payload}.

        All payloads of one exchange must have the same layout. Pass an example as `like` if a worker may have nothing
        to send. The result has the order of `incoming`. It omits senders that died or whose message was lost.
        """

    def mix(self, x: Vector | tuple[Vector, ...], W: Mixing, in_turns: bool = False) -> Mixed:
        """Send x to the neighbours now. Await it for the mean of their vectors and x, with the weights of W.

        The vectors of a tuple travel in one message. The worker takes over the weight of a neighbour that is gone.
        With `in_turns`, one end of each link sends and then the other, and only once this is awaited.
        """

    def push(self, x: Vector, w: float, P: Mixing) -> tuple[Vector, float, Handle[dict[int, Payload]]]:
        """Split x and its push-sum weight w by this worker's column of P, and send the shares. This gives up x.

        Return the worker's own shares of both, and a handle for those that it receives. They may arrive as one sum.
        """

    def swap(self, messages: Payload | list[Payload], W: Mixing, padded: bool = False) -> Handle[list[Payload]]:
        """Send each neighbour in a symmetric graph its message, or all the same one. Await it for theirs.

        Both lists are in rank order. With `padded`, the result may end with messages of zeros, which need answers too,
        and must not change the result. Only then can workers with different numbers of neighbours be stacked.
        """

    def mix_compressed(self, x: Vector, W: Mixing, onto: Vector) -> Awaitable[tuple[Vector, Vector]]:
        """Send x to the neighbours, `compressed`. Await it for q, which is x as they see it, and for onto + Q W."""

    def all_gather(self, payload: Payload) -> Awaitable[list[Vector]]:
        """Send some vectors to all workers. Await it for a matrix of each, with one row for each worker."""

    def all_reduce(self, x: Vector, group: Group, since: Vector | float | None = None, of: str = "") -> Handle[Vector]:
        """Return the mean of x over the group as a new vector. x may be a part of an iterate.

        The all-reduce starts immediately. Await it now, or steps later to overlap it with computation. All members
        of a group must start their all-reduces in the same order.

        Args:
            since: the last value of x that all members shared, or 0 for a sum. A `compression` sends x - since.
            of: a name for x, if the method averages several vectors. Each name has its own error feedback.
        """

    def average(self, x: Vector, group: Group, since: Vector | float | None = None, of: str = "") -> Handle[Vector]:
        """Do what `all_reduce` does, and give up x. Await it in the same step, unless it sends "early changes"."""

    def with_unsent(self, x: Vector, of: str = "") -> Vector:
        """Return x plus this worker's changes that compression has held back in `all_reduce(..., of=of)`."""

    def unsent(self, like: Vector, of: str = "") -> Vector | None:
        """Return the compression's error feedback, or None. It may be in host memory, so only read it, in `update`."""

    def gain(self, of: str = "") -> float:
        """Return the factor that makes up for what compression has dropped from the last mean. All get the same."""

    def backlog(self) -> int:
        """Return the number of means for which compression holds back a usual change, or 0. All get the same."""

    def compressed(self, x: Vector) -> Payload:
        """Encode x with the run's `compression`. Use this to send differences to neighbours."""

    def expanded(self, payload: Payload, like: Vector) -> Vector:
        """Decode a payload that `compressed` made in the same step. The result has the length of `like`."""

    # -- asynchronous messages -------------------------------------------------------------------------------------

    def send(self, to: int, channel: str, payload: Payload) -> None:
        """Send a message without waiting. One sender's messages on a channel arrive in order.

        All messages on a channel must have the same layout. Read a channel with `receive` or `messages`, not both.
        """

    def receive(self, source: int, channel: str, like: Payload) -> Handle[Payload | None]:
        """Receive a sender's next message, with the layout of `like`. None means a dead sender or a lost message."""

    def messages(self, channel: str, like: Payload) -> AsyncIterator[tuple[int, Payload]]:
        """Yield (sender, payload) for each message on a channel, until all workers have called `leave`."""

    def beside(self, task: Coroutine[Any, Any, None]) -> None:
        """Start a background task that loops over `messages`. It must keep all its data in the method's state.

        The task ends when all workers have called `leave`. It can only be interrupted at an `await`.
        """

    def leave(self) -> Handle[None]:
        """Wait until all workers have finished and their messages are processed. After this call, only send replies."""

    def shards(self, x: Vector) -> dict[int, Vector]:
        """Split x into {server: shard}."""

    def joined(self, parts: Mapping[int, Vector]) -> Vector:
        """Join {server: shard} into one vector. This is the inverse of `shards`."""


class Algorithm(Protocol):
    """A training method. It needs `run` and `topology`. All other attributes are optional.

    How it communicates:
        topology: the graph it needs. "none", "column_stochastic", "doubly_stochastic", "static" (doubly stochastic
            and the same in each step), "tree" (it gets a spanning tree of the given graph) or "bipartite" (each step
            pairs even ranks with odd ones).
        gossip_rate: the matrices that it takes from the graph per step, as a `Fraction`. The default is 1.
        synchronous: all workers take the same number of steps. The default is True.
        serve(worker): a second generator, which runs on each parameter server and yields its shard of the centre.
        sends: the set of its kinds of message: "gradients" (`gradient` with `mean_over`), "changes" (`all_reduce`
            with `since`, awaited at once), "early changes" (awaited steps later), "early gradients" (`postpone`) or
            "differences" (`compressed`). These can be compressed. The default, "parameters", cannot.
        adapt_compression(compression): returns the compression that its workers use instead of the given one.
        goes_on: it can continue while workers are absent, because it only takes means. With "early changes" in
            `sends`, they go on in the background until they are awaited.
        gossips: it can do so because it only exchanges with neighbours, and copes with a missing message.
        needs_everyone: why it can do neither, for the error message.
        counts_workers: its rule depends on the number of workers, so no machine can be added to its training.

    For GPUs and for `distsgd.DistributedOptimizer`. Subclasses do not inherit it:
        steps_in_place: it only passes each gradient to `descend`, and never reads the old x afterwards. The optimizer
            then works on the model directly, which saves two copies per step.
        only_descends: only the first half of that holds. A stack of workers then needs no matrix of gradients.
        reuses_memory: it also never reads a vector that it has given up, and it computes with `stored` ones only in
            `update`. Real processes then work in place, and can `offload`. It needs a `Stepwise` method.
        replays: it is a `Blocks` method whose `outer` depends on nothing that differs between workers, such as the
            learning rate of the moment. A returning worker can then replay the compressed rounds that it has missed.

    For `experiments plan`:
        has_interval: workers take only local steps between synchronizations, which are `period` steps apart.
        busy_steps: the steps per period during which a message is in flight.
        is_composite: it combines other methods, so a plan lists it only on request.
        final_part: the setting that holds the method which takes the later steps.

    For warnings before a run. Subclasses do not inherit the first two:
        weak_on_text: (reason, better method), if its defaults train language models badly.
        short_run_momentum: (setting, value) of an outer momentum that works in short runs.
        notes_on_length(epochs, steps): returns notes about settings that a run of this length never reaches.
        needs_on_graph(topology): returns the settings without which it diverges on this graph, or raises ValueError.
        notes_on_graph(topology): returns what may keep it from converging on this graph.

    Read before torch is imported, so they must be literals in the class's own body, in a file of algorithms/:
        paper_symbols: short names for its settings on the command line.
        sized_by_layers: its message size depends on the layers' shapes, so `cost.network` is part of a run's identity.
    """

    @property
    def topology(self) -> Literal["none", "column_stochastic", "doubly_stochastic", "static", "tree", "bipartite"]: ...

    @property
    def synchronous(self) -> bool: ...

    def run(self, worker: Worker) -> AsyncGenerator[Vector]: ...
