"""A start of a run counts once, whichever of its workers live long enough to record it."""

from distsgd.runner.training.checkpointing import count_attempt


def test_workers_that_start_together_count_once(tmp_path):
    starts = [["a", "b"], ["a", "b"], ["b"], ["d"], ["c", "d"], [], []]  # a and c die at once; then two plain starts
    assert [count_attempt(tmp_path, names=names) for names in starts] == [1, 1, 1, 2, 2, 3, 4]
