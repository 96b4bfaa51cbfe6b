"""A field that came after the third release does not shift those of a subclass, and keeps its released position."""

import copy
import pickle
from dataclasses import dataclass, field, replace

import pytest

from distsgd.algorithms.compression.sparsification import OuterTopK, TopK
from distsgd.positional import also_by_position
from distsgd.runner.claims.answers import Answer


def test_a_subclass_with_its_own_field_has_the_third_releases_order():
    @dataclass
    class Scaled(TopK):
        scale: float = 1.0

    made = Scaled(0.5, True, 0.25)
    assert (made.scale, made.torch_topk) == (0.25, False)
    assert Scaled(0.5, True, 0.25, torch_topk=True).torch_topk
    with pytest.raises(TypeError):
        Scaled(0.5, True, True, 0.25)


def test_a_class_without_a_new_field_has_the_fourth_releases_order():
    @dataclass
    class Fewer(TopK):
        kept: float = 0.01

    class Exact(TopK):
        def __init__(self, kept, feedback, torch_topk):
            super().__init__(kept, feedback, torch_topk)

    for kind in (TopK, OuterTopK, Fewer, Exact):
        made = kind(0.5, False, True)
        assert (made.kept, made.feedback, made.torch_topk) == (0.5, False, True)
    assert (Fewer().kept, Fewer().torch_topk) == (0.01, False)


def test_wrong_arguments_are_refused():
    with pytest.raises(TypeError, match="at most 3"):
        TopK(0.5, True, True, 1)
    with pytest.raises(TypeError, match="multiple values"):
        TopK(0.5, True, True, torch_topk=False)


@pytest.mark.parametrize("made", [TopK(0.5, True, True), Answer("holds", "1.0", 3, system="paper")])
def test_an_instance_can_be_copied(made):
    assert replace(made) == copy.deepcopy(made) == pickle.loads(pickle.dumps(made)) == made


def test_a_long_call_does_not_change_what_a_short_one_means():
    @also_by_position("late")
    @dataclass
    class Released:
        first: int = 0
        late: int = field(default=1, kw_only=True)
        last: int = 2

    @dataclass
    class Same(Released):
        pass

    before = Same(10, 20)
    assert Same(10, 20, 30) == Same(first=10, late=20, last=30)
    assert Same(10, 20) == before == Same(first=10, last=20)
