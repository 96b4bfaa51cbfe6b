"""Lets the files of a checkpoint hold each distinct tensor once, although many processes have a copy of it.

The processes compare hashes of their tensors' memory. The first that has some content keeps it, and the others note
where it is. In their files, the tensors on that memory are empty until `restore` fills them.
"""

import hashlib
from collections import defaultdict
from collections.abc import Callable
from functools import cache
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map_only

Content = dict[str, Any]
Gather = Callable[[list[str]], dict[int, list[str]]]  # gives the lists of all processes that write to one folder
LEAST_BYTES = 1024  # a smaller tensor takes less space than a note about it
PIECE_BYTES = 1 << 24


def without_copies(content: Content, rank: int, gather: Gather) -> Content:
    """Return what this process has to write of its content. All processes must call this together."""
    by_memory: dict[int, dict[int, Tensor]] = defaultdict(dict)
    for x in filter(_is_worth_sharing, tree_leaves(content)):
        by_memory[x.untyped_storage()._cdata][id(x)] = x
    groups = [[*views.values()] for views in by_memory.values()]
    hashes = [_hash(views[0]) for views in groups]
    keepers: dict[str, int] = {}
    for other, theirs in sorted(gather(hashes).items()):
        keepers = dict.fromkeys(theirs, other) | keepers
    kept, elsewhere, empty = {}, [], dict[int, Tensor]()
    for name, views in zip(hashes, groups, strict=True):
        if keepers.get(name, rank) == rank and name not in kept:
            kept[name] = views[0]
            continue
        empty |= {id(x): torch.empty(0, dtype=x.dtype) for x in views}
        places = [(empty[id(x)], x.storage_offset(), tuple(x.shape), x.stride()) for x in views]
        elsewhere.append((keepers.get(name, rank), name, places))
    rest: Content = tree_map_only(Tensor, lambda x: empty.get(id(x), x), content)
    return rest | {"kept": kept, "elsewhere": elsewhere}


def restore(content: Content, mapped: Callable[[int], Content]) -> None:
    """Fill the empty tensors of a loaded file. `mapped` opens a rank's file. Each gets memory of its own."""
    content.pop("kept", None)
    mapped = cache(mapped)
    for rank, name, places in content.pop("elsewhere", ()):
        memory = _bytes_of(mapped(rank)["kept"][name]).clone()
        if _hash(memory) != name:
            raise RuntimeError(f"a tensor in the file of rank {rank} has a wrong checksum")
        storage = memory.to(places[0][0].device).untyped_storage()
        for x, offset, shape, strides in places:
            x.set_(storage, offset, shape, strides)


def with_whole_memory(content: Content) -> Content:
    """Return a loaded file in a form that survives a copy of each tensor's elements, without the memory around them."""
    if "kept" not in content:
        return content
    return content | {"kept": {name: _whole(x) for name, x in content["kept"].items()}}


def _whole(x: Tensor) -> Tensor:
    """Return a view of all the memory of x. That is x itself if possible, so that it is copied only once."""
    length = x.untyped_storage().nbytes() // x.element_size()
    is_whole = x.numel() == length and x.stride() == torch.empty_like(x, device="meta").stride()
    return x if is_whole else x.as_strided((length,), (1,), 0)


def _is_worth_sharing(x: object) -> bool:
    if type(x) is not Tensor or x.layout != torch.strided:
        return False
    is_special = x.requires_grad or x.is_quantized or x.is_nested or x.is_meta or x.is_conj() or x.is_neg() or vars(x)
    return not is_special and x.untyped_storage().nbytes() >= LEAST_BYTES


def _bytes_of(x: Tensor) -> Tensor:
    """Return all the memory of which x is a view."""
    return torch.empty(0, dtype=torch.uint8, device=x.device).set_(x.untyped_storage())


def _hash(x: Tensor) -> str:
    found = hashlib.sha256()
    for piece in _bytes_of(x).split(PIECE_BYTES):
        found.update(piece.cpu().numpy().data)
    return found.hexdigest()[:32]
