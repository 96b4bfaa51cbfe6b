"""With a split batch, machines of three processes and of one train like two machines of one process."""

import multiprocessing
import os
import signal
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
from rank_pool import serve
from torch import nn
from torch.nn.parallel import DistributedDataParallel

import distsgd
from distsgd.core.elastic import seats
from distsgd.core.joined import GROW, SPLIT, Joined
from distsgd.core.meeting.folder import Folder
from distsgd.errors import ConfigError
from distsgd.participant.optimizer import participant_of

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
PATIENCE_S = 150


@dataclass
class Script:
    method: str = "allreduce"
    settings: dict = field(default_factory=dict)
    steps: int = 24
    batch: str = SPLIT
    has_same_data: bool = False  # on all machines, so the result does not depend on who is present
    splits_inside: bool = True  # otherwise each process has the machine's whole batch
    saves: bool = False  # into a folder of all machines
    nan_at: int | None = None  # in the machine's last process
    stuck_at: int | None = None
    has_stray: bool = False  # a parameter with gradients that the optimizer does not have


def network():
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(8, 16), nn.Tanh(), nn.Linear(16, 16), nn.Linear(16, 4)).double()
    model.count = nn.Parameter(torch.zeros(1).double(), requires_grad=False)  # the script changes it, like a teacher
    return model, torch.optim.SGD([each for each in model.parameters() if each.requires_grad], 0.05, 0.5)


def loss_of(model, step, machine, part=slice(None)):
    x = torch.randn(6, 8, generator=torch.Generator().manual_seed(2 * step + machine)).double()[part]
    return (model(x) - x[:, :4].sin()).square().mean()


def vector(model):
    return nn.utils.parameters_to_vector(model.parameters()).detach()


def without_distsgd(steps, machines):
    model, optimizer = network()
    for step in range(steps):
        torch.stack([loss_of(model, step, each) for each in machines]).mean().backward()
        optimizer.step()
        optimizer.zero_grad()
        model.count += 1
    return vector(model)


def process(script, joined, rank, size, store):
    os.environ.update(joined.variables, GLOO_SOCKET_IFNAME="lo")
    torch.set_num_threads(1)
    if size > 1:
        dist.init_process_group("gloo", init_method=f"file://{store}", rank=rank, world_size=size)
    try:
        result = train(script, joined, rank, size)
    except ConfigError as error:
        result = {"refusal": str(error)}
    torch.save(result, Path(joined.folder, f"result-{rank}.pt"))


def train(script, joined, rank, size):
    folder = Path(joined.folder)
    plain, inner = network()
    if script.has_stray:
        inner.param_groups[0]["params"].pop()
    model = DistributedDataParallel(plain) if size > 1 else plain
    optimizer = distsgd.DistributedOptimizer(inner, model, script.method, **script.settings)
    part = slice(rank, None, size) if script.splits_inside else slice(None)
    result = {}
    if script.saves:
        optimizer.load(folder.parent / "saved")
    for step in optimizer.steps(script.steps):
        result.setdefault("first_step", step)
        if rank == 0:
            with (folder / "steps").open("a") as file:
                file.write(".")
        if step == script.stuck_at:
            signal.pause()
        time.sleep(0.3 * (folder.parent / "slow").exists())
        factor = torch.nan if step == script.nan_at and rank == size - 1 else 1
        (factor * loss_of(model, step, 0 if script.has_same_data else joined.rank, part)).backward()
        optimizer.step()
        optimizer.zero_grad()
        plain.count += 1
        if step == script.steps - 7:
            with optimizer.averaged():
                result["average"] = vector(model)
            result["gathered"] = participant_of(optimizer).gather("x" * size)
            if script.saves:
                optimizer.save(folder.parent / "saved")
    optimizer.finish()
    return result | {"weights": vector(model), "stats": optimizer.stats()}


class Training(ExitStack):
    """Machines whose processes get what `distsgd join` would give them."""

    def __init__(self, folder, name="run"):
        super().__init__()
        self.folder = folder
        self.name = name
        self.place = Folder(folder / name)
        self.machines = {}
        self.starts = 0

    def home(self, machine):
        return self.folder / f"{self.name}-{machine}"

    def start(self, machine, size, script):
        serve()
        self.starts += 1
        home = self.home(machine)
        home.mkdir(exist_ok=True)
        (home / "steps").write_text("")
        self.place.put(seats.key_of(machine), b"{}")
        joined = Joined(str(self.place.path), machine, 2, str(home), 2, os.getpid(), batch=script.batch)
        joined.reset()
        context = multiprocessing.get_context("forkserver")
        store = home / f"store-{self.starts}"
        self.machines[machine] = [
            context.Process(target=process, args=(script, joined, rank, size, store)) for rank in range(size)
        ]
        for each in self.machines[machine]:
            each.start()
        self.callback(self.kill, machine)

    def start_all(self, sizes, script):
        for machine, size in enumerate(sizes):
            self.start(machine, size, script)

    def kill(self, machine):
        for each in self.machines[machine]:
            each.kill()
        for each in self.machines[machine]:
            each.join()

    def until_steps(self, machine, more):
        file = self.home(machine) / "steps"
        goal = file.stat().st_size + more
        deadline_s = time.monotonic() + PATIENCE_S
        while file.stat().st_size < goal:
            assert all(each.is_alive() for each in self.machines[machine])
            assert time.monotonic() < deadline_s
            time.sleep(0.05)

    def ends(self, *machines):
        for machine in machines:
            for each in self.machines[machine]:
                each.join(PATIENCE_S)
                assert each.exitcode is not None

    def results(self, *machines):
        with suppress(FileNotFoundError):
            (self.folder / "slow").unlink()
        self.ends(*machines)
        files = [self.home(m) / f"result-{rank}.pt" for m in machines for rank in range(len(self.machines[m]))]
        return [*map(torch.load, files)]


def trained(folder, name, sizes, script):
    with Training(folder, name) as training:
        training.start_all(sizes, script)
        return training.results(*range(len(sizes)))


@pytest.fixture
def slowly(tmp_path):
    """A training that takes its steps slowly until its results are asked for."""
    (tmp_path / "slow").touch()
    with Training(tmp_path) as training:
        yield training


def check_one_model(results, expected=None):
    for each in results:
        assert torch.equal(each["weights"], results[0]["weights"])
        assert torch.equal(each["average"], results[0]["average"])
    if expected is not None:
        torch.testing.assert_close(results[0]["weights"], expected, rtol=0, atol=1e-12)


@pytest.mark.parametrize("sizes", [(3, 1), (2, 3)], ids=str)
def test_the_gradient_is_the_mean_over_machines_of_the_mean_over_their_processes(tmp_path, sizes):
    results = trained(tmp_path, "run", sizes, Script())
    check_one_model(results, without_distsgd(24, [0, 1]))
    assert all(each["gathered"] == {0: "x" * sizes[0], 1: "x" * sizes[1]} for each in results)


METHODS = {
    "vectors": Script("local_sgd", {"period": 4}),
    "int8": Script("allreduce", {"compression": "int8"}),
    "power_sgd": Script("allreduce", {"compression": "power_sgd"}),
    "top_k": Script("sparseloco", {"period": 4}),
    "overlapped": Script("streaming_diloco", {"period": 6, "fragments": 2, "compression": "int8"}),
    "gossip": Script("sgp"),
}


@pytest.mark.parametrize("name", METHODS)
def test_replicas_change_no_bit_of_a_method(tmp_path, name):
    script = replace(METHODS[name], splits_inside=False)
    expected = trained(tmp_path, "equal", (1, 1), replace(script, batch=GROW))
    check_one_model(expected + trained(tmp_path, "unequal", (1, 2), script))


@pytest.mark.parametrize("method", ["allreduce", "top_k", "overlapped", "gossip"])
def test_either_machine_is_killed_and_gets_the_state_of_the_other(slowly, method):
    script = replace(METHODS.get(method, Script()), steps=300, has_same_data=True)
    slowly.start_all((3, 1), script)
    for machine, size in enumerate((3, 1)):
        slowly.until_steps(1 - machine, 6)
        slowly.kill(machine)
        slowly.until_steps(1 - machine, 3)
        slowly.start(machine, size, script)
        slowly.until_steps(machine, 2)
    results = slowly.results(0, 1)
    check_one_model(results, without_distsgd(300, [0]) if method == "allreduce" else None)
    assert all(each["first_step"] > 0 for each in results)


def test_replicas_learn_of_a_machine_that_another_has_admitted(slowly):
    script = Script(steps=200, has_same_data=True)
    slowly.start_all((1, 2), script)
    slowly.until_steps(1, 2)
    slowly.start(2, 3, script)
    slowly.until_steps(2, 2)
    check_one_model(slowly.results(0, 1, 2), without_distsgd(200, [0]))


def test_nan_in_a_replica_makes_its_machine_leave_and_return(slowly):
    script = Script(steps=200, has_same_data=True)
    slowly.start(0, 3, replace(script, nan_at=3))
    slowly.start(1, 1, script)
    slowly.until_steps(0, 6)
    check_one_model(slowly.results(0, 1), without_distsgd(200, [0]))


def test_replicas_outlast_the_wait_for_a_stuck_machine(slowly):
    script = Script(settings={"timeout_s": 15}, has_same_data=True)
    slowly.start(0, 2, script)
    slowly.start(1, 1, replace(script, stuck_at=3))
    check_one_model(slowly.results(0), without_distsgd(24, [0]))


@pytest.mark.parametrize("then", [(3, 1), (1, 2)], ids=str)
def test_a_stopped_training_continues_with_any_numbers_of_processes(slowly, then):
    script = Script(steps=100)
    slowly.start_all((3, 1), script)
    slowly.until_steps(1, 3)
    slowly.place.put(stop := f"{seats.FOLDER}/{seats.STOP}", b"")
    slowly.ends(0, 1)
    slowly.place.delete(stop)
    slowly.start_all(then, script)
    results = slowly.results(0, 1)
    check_one_model(results, without_distsgd(100, [0, 1]))
    assert all(each["first_step"] >= 3 for each in results)


@pytest.mark.parametrize("then", [(3, 1), (2, 2)], ids=str)
def test_unequal_machines_share_a_folder_of_checkpoints(tmp_path, then):
    trained(tmp_path, "first", (3, 1), Script(saves=True))
    results = trained(tmp_path, "second", then, Script(saves=True, steps=30))
    check_one_model(results, without_distsgd(30, [0, 1]))
    assert all(each["first_step"] == 18 for each in results)


def test_auto_measures_and_chooses_alike_in_all_processes(tmp_path):
    results = trained(tmp_path, "run", (3, 1), Script("auto", {"total_steps": 200}, steps=200))
    check_one_model(results)
    assert len({each["stats"]["expected_step_s"] for each in results}) == 1


def test_parameters_that_only_the_ddp_of_one_machine_averages_are_refused(tmp_path):
    first, _, other = trained(tmp_path, "run", (2, 1), Script(has_stray=True))
    assert "use DDP on all workers" in other["refusal"]
    assert "weights" in first


def test_a_growing_batch_still_needs_equal_numbers(slowly):
    script = Script(batch=GROW, steps=300)
    slowly.start_all((2, 2), script)
    slowly.until_steps(0, 1)
    slowly.start(2, 1, script)
    slowly.ends(2)
    assert "--batch split" in slowly.results(2)[0]["refusal"]
