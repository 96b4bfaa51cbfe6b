"""Every kind of `DataLoader` of a plain script gets its batches split, and two machines never share samples unsaid."""

import operator
import signal
import textwrap

import pytest
from environments import python_with
from test_split_adapters import EXACT, alone, assert_own_result

from distsgd.split_batch.checks.checking import FIRST_PAUSE

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
PAIR = *EXACT, "--machines", "2", "--set", "quotas=[2,1]"
SCRIPT = """
import itertools, json, os, time, torch
from torch.utils.data import DataLoader, RandomSampler, TensorDataset
torch.manual_seed(0)
points = torch.randn(30, 4)
data = TensorDataset(points, (points[:, 0] > 0).long() + (points[:, 1] > 0), torch.arange(30))
own = torch.Generator().manual_seed(1)

def forever():
    while True:
        yield from torch.randperm(30, generator=own).tolist()

class Endless:
    def __iter__(self):
        order = torch.Generator().manual_seed(2)
        while True:
            yield from torch.randperm(30, generator=order).tolist()

class Again:
    def __init__(self, sampler):
        self.sampler = sampler
    def __iter__(self):
        while True:
            yield from self.sampler

def learn(x, y, numbers, forward=lambda x: model(x)):
    noted = print(json.dumps(numbers.tolist()), file=open("batches", "a"))  # it is no result of the script
    time.sleep(0.02 * os.path.exists("../slow"))
    optimizer.zero_grad()
    torch.nn.functional.cross_entropy(forward(x), y).backward()
    optimizer.step()

{before}
model = torch.nn.Linear(4, 3)
optimizer = torch.optim.SGD(model.parameters(), 0.1, momentum=0.5)
{after}
torch.save(model.state_dict(), "result.pt")
"""
EPOCHS = "for epoch in range(4):\n    for batch in loader: learn(*batch)"
STEPS = "for step in range(150): learn(*next(batches))"
UNTIL = "for step, batch in enumerate(loader):\n    learn(*batch)\n    if step == 149: break"
REPEATING = """
    class Repeating(DataLoader):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            object.__setattr__(self, "batch_sampler", Again(self.batch_sampler))
            self.iterator = None
        def __len__(self):
            return len(self.batch_sampler.sampler)
        def __iter__(self):
            if self.iterator is None:
                self.iterator = self._get_iterator()
            for _ in range(len(self)):
                yield next(self.iterator)
    loader = Repeating(data, 6, shuffle=True, generator=own)
"""
KINDS = {
    "a subclass that changes its batches": (
        """
        class Doubling(DataLoader):
            def __iter__(self):
                return ((2 * x, *rest) for x, *rest in super().__iter__())
        loader = Doubling(data, 6, shuffle=True)
        """,
        EPOCHS,
    ),
    "a subclass that resets its iterator": (
        """
        class Lasting(DataLoader):
            running = None
            def __iter__(self):
                if self.running is None:
                    self.running = self._get_iterator()
                else:
                    self.running._reset(self)
                return self.running
        loader = Lasting(data, 6, shuffle=True)
        """,
        EPOCHS,
    ),
    "a subclass that reads by hand": (
        """
        class ByHand(DataLoader):
            def __iter__(self):
                for indices in self.batch_sampler:
                    yield self.dataset[indices]
        loader = ByHand(data, 6, shuffle=True)
        """,
        EPOCHS,
    ),
    "a repeating sampler that starts anew": (REPEATING, f"{EPOCHS}\n    if epoch == 1: loader.iterator = None"),
    "a subclass inside a trainer": (
        REPEATING,
        """
        class Trainer:
            def train(self):
                self.model = globals().pop("model")
                for epoch in range(4):
                    for batch in loader:
                        learn(*batch, lambda x: self.model(x))
                return self.model
        model = Trainer().train()
        """,
    ),
    "a huge sampler": ("loader = DataLoader(data, 6, sampler=RandomSampler(data, True, 10**12))", UNTIL),
    "a sampler without an end": ("loader = DataLoader(data, 6, sampler=Endless())", UNTIL),
    "a sampler that goes on beyond its length": (
        "Endless.__len__ = lambda _: 30\nloader = DataLoader(data, 6, sampler=Endless())",
        UNTIL,
    ),
    "a generator": ("batches = iter(DataLoader(data, 6, sampler=forever()))", STEPS),
    "a sampler that ends without a length": (
        "Endless.__iter__ = lambda _: iter(torch.randperm(30).tolist())\n"
        "loader = DataLoader(data, 6, sampler=Endless())",
        EPOCHS,
    ),
    "a sampler with a shared generator": (
        """
        import numpy
        shared = numpy.random.default_rng(0)
        class Shuffled:
            def __len__(self):
                return 30
            def __iter__(self):
                return iter(shared.permutation(30).tolist())
        loader = DataLoader(data, 6, sampler=Shuffled())
        """,
        EPOCHS,
    ),
    "an early iterator with workers": (
        "batches = iter(DataLoader(data, 6, sampler=RandomSampler(data, True, 900), num_workers=1,"
        " multiprocessing_context='fork'))",
        STEPS,
    ),
    "two iterators before the loop": (
        "loader = DataLoader(data, 6, sampler=RandomSampler(data, True, 900))",
        f"batches = iter(loader)\nheld_out = iter(DataLoader(data, 30))\n{STEPS}\nnext(held_out)",
    ),
    "reading an endless sampler ahead": (
        "loader = DataLoader(data, 6, sampler=Endless())",
        """
        def ahead():
            for last, _ in itertools.pairwise(loader):
                yield last
        for _, batch in zip(range(150), ahead()): learn(*batch)
        """,
    ),
}


def written(machines, before, after):
    (file := machines.folder / "train.py").write_text(
        SCRIPT.format(before=textwrap.dedent(before), after=textwrap.dedent(after))
    )
    return [python_with(), str(file)]


@pytest.mark.parametrize("kind", [*KINDS][:-1])
def test_two_machines_divide_the_scripts_own_batches(machines, kind):
    expected = alone(machines, words := written(machines, *KINDS[kind]))
    first, second = (machines.join(words, *PAIR) for _ in range(2))
    assert_own_result(machines, expected, first, second)
    whole = machines.all[0].batches
    assert len(first.batches) == len(second.batches) == len(whole)
    together = [one + other for one, other in zip(first.batches, second.batches, strict=True)]
    assert all(own == each or both == each for own, both, each in zip(first.batches, together, whole, strict=True))
    assert sum(map(operator.eq, first.batches, whole)) <= 4 * (1 + (len(whole) > FIRST_PAUSE))  # checks and proofs
    assert "not exact" not in machines.outputs.lower()


def test_alone_a_script_that_reads_an_endless_sampler_ahead_keeps_its_bits(machines):
    expected = alone(machines, words := written(machines, *KINDS["reading an endless sampler ahead"]))
    assert_own_result(machines, expected, machines.join(words, *EXACT), tolerance=0)


@pytest.mark.parametrize("kind", ["a huge sampler", "a generator", "a sampler without an end"])
def test_an_endless_sampler_goes_on_at_its_place_after_a_stop(machines, kind):
    before, after = KINDS[kind]
    expected = alone(machines, words := written(machines, before, after.replace("150", "400").replace("149", "399")))
    with machines.slowly():
        machine = machines.join(words, *EXACT)
        machines.until_batches(machine, 70)
        machine.process.send_signal(signal.SIGINT)
        machines.ends(machine)
    assert not (machine.folder / "result.pt").exists()
    machines.join(words, *EXACT, on=machine)
    assert_own_result(machines, expected, machine, tolerance=0)


def test_a_later_machine_takes_over_a_repeating_sampler(machines):
    words = written(machines, REPEATING, EPOCHS.replace("4", "80"))
    expected = alone(machines, words)
    flags = *EXACT, "--set", "quotas=[2,1]"
    with machines.slowly():
        first = machines.join(words, *flags)
        machines.until_batches(first, 12)
        second = machines.join(words, *flags)
        machines.until_said(second, "cuts the batches")
    assert_own_result(machines, expected, first, second)


def test_under_a_growing_batch_equal_indices_are_found_in_spite_of_noise(machines):
    noisy = EPOCHS.replace("learn(*batch)", "learn(batch[0] + torch.randn(4), *batch[1:])")
    pair = machines.pair(written(machines, REPEATING, noisy), "--method", "allreduce")
    assert machines.ends(*pair) == [0, 2], machines.outputs
    assert "fetches the same indices as on another machine" in pair[1].output


def test_without_a_loader_equal_labels_are_named_in_spite_of_noise(machines):
    noisy = "for step in range(5): x, y, numbers = data[step:]; learn(x + torch.randn(4), y, numbers)"
    pair = [machines.join(written(machines, "", noisy), *PAIR, "--set", "cut=true") for _ in range(2)]
    assert machines.ends(*pair) == [0, 0], machines.outputs
    assert "has the same labels in a step as on another machine" in pair[1].output
    assert all("because its batches could not be split" in each.output for each in pair)


def test_an_epoch_with_another_length_than_its_sampler_says_is_not_exact(machines):
    before = "Endless.__iter__ = lambda _: iter(range(24))\nEndless.__len__ = lambda _: 30"
    words = written(machines, f"{before}\nloader = DataLoader(data, 6, sampler=Endless())", EPOCHS)
    only = machines.join(words, *EXACT)
    assert machines.ends(only) == [0], only.output
    assert "because the sampler has given an epoch another number of batches" in only.output


def test_a_dataset_that_ignores_its_indices_is_named(machines):
    before = """
        class Drawing(TensorDataset):
            def __getitems__(self, indices):
                return [data[each] for each in range(len(indices))]
        loader = DataLoader(Drawing(points), 6)
    """
    pair = [machines.join(written(machines, before, EPOCHS), *PAIR, "--set", "cut=true") for _ in range(2)]
    assert machines.ends(*pair) == [0, 0], machines.outputs
    assert all("because the dataset has given two machines the same samples" in each.output for each in pair)
