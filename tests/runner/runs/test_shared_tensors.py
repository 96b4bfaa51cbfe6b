"""A checkpoint holds each distinct tensor once, and every process gets back exactly what it saved."""

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from distsgd.core.meeting.places import store_at
from distsgd.runner.errors import RunFailedError
from distsgd.runner.launchers.stored_checkpoints import StoredCheckpoints
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.shared_tensors import without_copies

CPU = torch.device("cpu")
LENGTH = 20_000
VIEWS = {
    "whole": lambda x: x,
    "part": lambda x: x[7:107],
    "turned": lambda x: x.view(100, -1).T,
    "bits": lambda x: x.view(torch.int32),
}


def vector(seed):
    return torch.randn(LENGTH, generator=torch.Generator().manual_seed(seed))


def save(folder, contents):
    hashes = {}
    for rank, content in enumerate(contents):
        without_copies(content, rank, lambda own, rank=rank: {rank: hashes.setdefault(rank, own)})
    for rank, content in enumerate(contents):
        checkpoints.save(folder, 1, rank, without_copies(content, rank, lambda _: hashes))
    return sum(file.stat().st_size for file in folder.rglob("*.pt")) / (4 * LENGTH)


def layout(tensors):
    """Say which of the tensors are one object, which share memory, and how they lie in it."""
    objects, memory = [*map(id, tensors)], [x.untyped_storage().data_ptr() for x in tensors]
    return [
        (objects.index(objects[i]), memory.index(memory[i]), x.dtype, x.shape, x.stride(), x.storage_offset())
        for i, x in enumerate(tensors)
    ]


MEMORIES = st.lists(st.tuples(st.integers(0, 2), st.lists(st.sampled_from([*VIEWS][:3]), min_size=1)), max_size=4)


@given(ranks=st.lists(MEMORIES, min_size=1, max_size=4))
def test_all_comes_back_and_equal_memory_is_stored_once(ranks, tmp_path_factory):
    contents = []
    for memories in ranks:
        made = [(vector(seed), views) for seed, views in memories]
        contents.append({"state": {"tensors": [VIEWS[view](x) for x, views in made for view in views]}, "step": 1})
    size = save(folder := tmp_path_factory.mktemp("run"), contents)
    assert int(size) == len({seed for memories in ranks for seed, _ in memories})
    for rank, content in enumerate(contents):
        found = checkpoints.load(folder, 1, rank, CPU)
        assert found.keys() == content.keys()
        assert layout(found["state"]["tensors"]) == layout(content["state"]["tensors"])
        assert all(map(torch.equal, found["state"]["tensors"], content["state"]["tensors"]))


def test_equal_bytes_keep_their_own_type(tmp_path):
    assert int(save(tmp_path, [{"x": vector(0)}, {"x": VIEWS["bits"](vector(0))}])) == 1
    assert torch.equal(checkpoints.load(tmp_path, 1, 1, CPU)["x"], VIEWS["bits"](vector(0)))


def test_training_on_does_not_change_the_file_that_lent_a_tensor(tmp_path):
    save(tmp_path, [{"x": vector(0)}, {"x": vector(0)}])
    checkpoints.load(tmp_path, 1, 1, CPU)["x"].zero_()
    assert torch.equal(checkpoints.load(tmp_path, 1, 1, CPU)["x"], vector(0))


@pytest.mark.parametrize("damage", ["missing", "empty", "cut", "zeros", "another checkpoint"])
def test_damage_in_the_other_file_is_refused(tmp_path, damage):
    save(tmp_path, [{"x": vector(0)}, {"x": vector(0)}])
    whole = (path := checkpoints.file_of(tmp_path, 1, 0)).read_bytes()
    save(tmp_path / "other", [{"x": vector(1)}])
    contents = {"empty": b"", "cut": whole[:-9], "zeros": whole[:9000] + bytes(4096) + whole[9000 + 4096 :]}
    contents["another checkpoint"] = checkpoints.file_of(tmp_path / "other", 1, 0).read_bytes()
    path.unlink() if damage == "missing" else path.write_bytes(contents[damage])
    with pytest.raises(RunFailedError, match="rerun=true"):
        checkpoints.load(tmp_path, 1, 1, CPU)


@pytest.mark.parametrize("view", VIEWS.values(), ids=VIEWS)
def test_views_survive_a_trip_through_a_bucket(tmp_path, view):
    here, there, store = tmp_path / "here/run", tmp_path / "there/run", store_at(tmp_path / "bucket", "x")
    save(here, [{"x": view(vector(0))}, {"x": view(vector(0))}])
    checkpoints.complete(here, 1)
    StoredCheckpoints(store, here, [0, 1]).upload()
    StoredCheckpoints(store, there, [0, 1]).download(1)
    assert all(torch.equal(checkpoints.load(there, 1, rank, CPU)["x"], view(vector(0))) for rank in (0, 1))
