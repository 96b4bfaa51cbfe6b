"""What a returning worker gets from a living one, in `run-experiment` and in a user's loop alike.

That is everything which must be equal on all workers. A worker's error feedback is its own, and starts again.
A light snapshot of a method that `replays` lists its vectors apart, because the receiver may have them already.
"""

from dataclasses import asdict
from typing import Any

from torch import Tensor

from distsgd.core.elastic.packing import State
from distsgd.core.elastic.rounds import vectors_of, without_vectors
from distsgd.core.elastic.sums import Sum, name_of
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.missed import Missed
from distsgd.core.serialization import decode, encode, without_messages
from distsgd.core.survival import gossips, replays
from distsgd.core.vectors import as_it_is


def capture(
    transport: ElasticTransport, algorithm: Any, state: Any, step: int, exchanges: int, is_light: bool = False
) -> State:
    """Return a method's state without copying it. It holds the values of pending means, but no pending gossip."""
    apart = {}
    if is_light and replays(algorithm) and state is not None and state.x is not None:
        state, apart = without_vectors(state), {"vectors": vectors_of(state)}
    encoded, worker = encode(without_messages(state, Tensor) if gossips(algorithm) else state), transport.worker
    transport.drain()
    sums = transport.sums.kept(name_of(worker.everyone.ranks))
    return apart | {
        "state": encoded,
        "counters": [step, exchanges],
        "last_sum": [tuple(each.joined()) for each in sums],  # another member may still ask for them
        "gradient_order": transport.gradient_order,
        "usual_sizes": dict(transport.guard.usual),
        "missed": asdict(worker.missed),
    }


def restore(transport: ElasticTransport, algorithm: Any, saved: State, x: Tensor) -> Any:
    """Set the worker's counters, and return the method's state. x is the other worker's model.

    The state's tensors are taken out of `saved`, and only copied if they belong on another device.
    """
    worker = transport.worker
    state = decode(saved.pop("state"))
    if vectors := saved.pop("vectors", {}):
        vars(state).update(vectors)
    if vectors or (state is not None and gossips(algorithm)):
        algorithm.replace(state, as_it_is(x))
    worker.step, worker.exchanges = saved["counters"]
    worker.missed, transport.membership.exchanges = Missed(**saved["missed"]), worker.exchanges
    transport.gradient_order = saved.get("gradient_order")  # checkpoints of commit e11851f4 have none
    transport.guard.begin(worker.step, saved.get("usual_sizes", {}))
    sums = saved.pop("last_sum") or []
    for each in [sums] if isinstance(sums, tuple) else sums:  # older checkpoints have a single one
        transport.sums.remember(name_of(worker.everyone.ranks), Sum(*each))
    return worker.placed(state)
