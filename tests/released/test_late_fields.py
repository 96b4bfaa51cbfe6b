"""A field that came after the third release does not shift those of a subclass, and keeps its released position."""

import copy
import pickle
from dataclasses import dataclass, replace

import pytest

from distsgd.algorithms.compression.sparsification import OuterTopK, TopK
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
