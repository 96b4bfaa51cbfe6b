"""A sum among any workers, without a process group. Each member adds up one chunk, and sends it to the others.

That sends the bytes of gloo's ring, and gives its bits.
"""

import threading
import zlib
from concurrent.futures import Future
from weakref import WeakValueDictionary

from torch import Tensor

from distsgd.algorithms.worker import Group
from distsgd.core.real.exchange import Works, post, wait_for
from distsgd.core.real.means import ring_chunk
from distsgd.core.real.mesh import Mesh

FIRST_TAG, GROUP_TAGS = 1 << 30, 1 << 28  # exchanges use the tags below. A group has one for each of the two phases
_NEWEST: WeakValueDictionary[int, Future[None]] = WeakValueDictionary()  # the last sum that is under way, by its tag


class DirectSum:
    """Starts to replace x by its sum over the group. It is waited for like torch's `Work`."""

    def __init__(self, x: Tensor, group: Group, mesh: Mesh) -> None:
        self._x, self._whole = x.detach(), x.detach().contiguous()
        flat, size, own = self._whole.view(-1), group.size, group.ranks.index(mesh.worker)
        length = ring_chunk(len(flat), x.element_size(), size)
        order = [(own - hop) % size for hop in range(1, size)]  # in which the ring adds
        self._mesh, self._chunk = mesh, flat[own * length :][:length]
        self._theirs = {mesh.peer(group.ranks[place]): flat[place * length :][:length] for place in order}
        self._terms = {peer: self._chunk.new_empty(len(self._chunk)) for peer in self._theirs}
        self._tag = tag = FIRST_TAG + 2 * (zlib.crc32(repr([*map(int, group.ranks)]).encode()) % GROUP_TAGS)
        self._done: Future[None] = Future()
        works = self._post(self._terms, self._theirs, tag)
        if x.is_cpu:  # the others need our chunk, also while this worker computes or waits for something else
            earlier, _NEWEST[tag] = _NEWEST.get(tag), self._done
            threading.Thread(target=self._finish, args=(works, earlier), name="sum", daemon=True).start()
        else:  # only the GPU waits for NCCL, which needs all its messages in one order
            self._finish(works, None)

    def wait(self) -> None:
        self._done.result()

    def is_completed(self) -> bool:
        return self._done.done()

    def _finish(self, works: Works, earlier: Future[None] | None) -> None:
        try:
            wait_for(works)
            total, *terms = *self._terms.values(), self._chunk
            for term in terms:
                total.add_(term)
            self._chunk.copy_(total)
            self._terms.clear()
            if earlier is not None:  # messages with one tag are matched by their order
                earlier.result()
            wait_for(self._post(self._theirs, dict.fromkeys(self._theirs, self._chunk), self._tag + 1))
            if not self._x.is_contiguous():
                self._x.copy_(self._whole)
        except Exception as error:
            self._done.set_exception(error)
        else:
            self._done.set_result(None)

    def _post(self, incoming: dict[int, Tensor], outgoing: dict[int, Tensor], tag: int) -> Works:
        operations = [
            (is_send, part, peer, tag)
            for is_send, parts in ((False, incoming), (True, outgoing))
            for peer, part in parts.items()
            if len(part)
        ]
        return [work for works in post(operations, self._mesh) for work in works]
