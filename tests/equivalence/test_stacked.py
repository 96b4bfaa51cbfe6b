"""The stacked engine writes the same records as the event engine, and ends with the models of real processes."""

import json
from dataclasses import dataclass

import pytest
import torch
from harness import FEDERATED, configure

from distsgd import State, Stepwise
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.files import read_rows
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.simulator import run as engines
from distsgd.runner.simulator.gradients.layers import model
from distsgd.runner.simulator.stacked import records, stack, training
from distsgd.runner.simulator.stacked.worker import StackedWorker

CPU = torch.device("cpu")
BASE = (
    "launcher=simulated nodes=4 gpus_per_node=1 steps=19 evaluation.every_steps=6 batch_size=40 problem.dtype=float64"
)
SMALL = f"{BASE} model.hidden=[8]"
METHODS = [
    *("allreduce", "local_sgd", "sasgd", "dpsgd", "sgp", "d2", "gradient_tracking", "qg_dsgdm", "gossip_pga"),
    *("slowmo", "bmuf", "diloco", "eager_diloco", "easgd_sync", "slowmo_sgp", "muloco", "noloco", "sparta"),
    *("streaming_diloco", "step_ahead", "error_reset", "sparseloco", "choco", "decoupled_momentum"),
    "choco compression=none",
    "fedavg sampling=dirichlet",
    "test_federated:OwnFedAvg clients=12 sampling=dirichlet",
    "test_federated:WeightedGossip topology=ring sampling=dirichlet",
    "fedprox clients=12 sampling=dirichlet algorithm.period=3",
    "scaffold clients=8 sampling=by_label algorithm.period=2 nodes=2 gpus_per_node=2",
    "qsr algorithm.period=2 algorithm.growth=0.15 schedule=cosine",
    "relaysgd topology=chain",
    "relaysgd topology=tree nodes=7 batch_size=20",
    "noloco nodes=3",
    "hier_avg algorithm.S=2",
    "hier_avg nodes=2 gpus_per_node=2",
    "sasgd algorithm.T_local=2 algorithm.S=2 algorithm.local_rate=0.1",
    "post_local_sgd algorithm.epoch=1",
    "error_reset compression=none",
    "dpsgd algorithm.order=adapt_then_combine algorithm.in_turns=true",
    "dpsgd algorithm.period=3 topology=chain",
    "sgp topology=star",
    "sgp algorithm.overlap=2 algorithm.merge=exact",
    "sgp algorithm.overlap=2 algorithm.send_every=2 algorithm.merge=exact algorithm.gossip_first=true",
    "sgp algorithm.rounds=2 nodes=2 gpus_per_node=2",
    "diloco algorithm.outer_beta2=0.9",
]
COMPRESSED = [
    *(f"allreduce compression={each}" for each in ("int8", "power_sgd", "random_k", "top_k")),
    *(f"{each} compression=int4" for each in ("diloco", "streaming_diloco", "eager_diloco")),
    *(f"choco compression={each}" for each in ("int4", "random_k")),
    "step_ahead compression=int8 compression.feedback=false",
    "local_sgd compression=sign cost=resnet50_v100 cost.compress_on=gpu nodes=2 gpus_per_node=2",
]
OTHERS = [
    "algorithm=dpsgd optimizer=adamw optimizer.clip_norm=0.1 sampling=dirichlet",
    "algorithm=qg_dsgdm optimizer.clip_norm=0.1 problem.label_smoothing=0.1 evaluation.model=workers",
    "algorithm=local_sgd evaluation.validation=0.1 evaluation.own=end record_every=1 sampling=by_label",
    "algorithm=local_sgd optimizer=plain_sgd optimizer.weight_decay=0 evaluation.train_samples=50",
    "algorithm=slowmo algorithm.period=4 schedule=cosine optimizer=adamw",
    "algorithm=hier_avg algorithm.K1=3 algorithm.K2=7 algorithm.S=2",
    "algorithm=d2 topology=ring optimizer=plain_sgd optimizer.weight_decay=0 warmup_iterations=3",
    "algorithm=sgp optimizer=adamw_matrices sampling=shard_with_replacement",
    "algorithm=sgp problem.accumulate=2 nodes=2 gpus_per_node=2",
    "algorithm=sgp cluster.compute.distribution=lognormal",
    "algorithm=local_sgd algorithm.period=3 steps=200 evaluation.every_steps=30 evaluation.stop_at=0.6",
    "algorithm=allreduce steps=100 optimizer.lr=1e5 evaluation.stop_diverged=true problem.dtype=float32",
]
LONG = [  # their clocks are extrapolated
    "algorithm=dpsgd topology=ring cluster.compute.slow={1:1.5}",
    "algorithm=sgp algorithm.overlap=1 algorithm.merge=exact cost=resnet50_v100",
    "algorithm=post_local_sgd algorithm.epoch=7 algorithm.then.period=5",
    "algorithm=eager_diloco algorithm.period=12 cost=resnet50_v100",
    "algorithm=local_sgd algorithm.period=50",
    "algorithm=allreduce compression=random_k",
]


def make(folder, lines, is_batched="auto"):
    runs = [
        (configure(*line.split(), f"problem.batched={is_batched}"), folder / str(at)) for at, line in enumerate(lines)
    ]
    for _, path in runs:
        RunFolder(path).log_folder.mkdir(parents=True, exist_ok=True)
    engines.simulate_together(runs, CPU)
    return [read(RunFolder(path)) for _, path in runs]


def read(run):
    rows = sorted(read_rows(run.rows_file(0)), key=lambda row: (row["worker"], row["step"], row["time_s"]))
    return json.loads(run.summary_file.read_text()), [*read_rows(run.evaluations_file)], rows


def close_to(row):
    def close(key, value):  # rows have rounded times
        return pytest.approx(value, rel=1e-9, abs=1.1e-6 if key.endswith("_s") and "step" in row else 1e-12)

    return {key: close(key, each) if type(each) is float else each for key, each in row.items()}


def assert_same_records(folder, line, engine="stacked"):
    [(summary, *ours)], [(expected, *theirs)] = (make(folder / each, [line], each) for each in ("auto", "false"))
    assert (summary.pop("engine"), expected.pop("engine")) == (engine, "events")
    for each in (summary, expected):
        del each["identity"], each["settings"], each["gradient_backend"]
    if expected["diverged_at"] is not None:
        assert summary["diverged_at"] == expected["diverged_at"]
        return
    assert summary == close_to(expected)
    if stop := expected.get("stopped_at"):  # among events, some workers have begun the next step by then
        ours[1], theirs[1] = ([row for row in rows if row["step"] < stop] for rows in (ours[1], theirs[1]))
    for rows, expected_rows in zip(ours, theirs, strict=True):
        assert rows == [close_to(row) for row in expected_rows]
        assert [*rows[0]] == [*expected_rows[0]]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", METHODS + COMPRESSED)
def test_a_method_gives_the_same_records(method, tmp_path):
    assert_same_records(tmp_path, f"{SMALL} algorithm={method}")


@pytest.mark.parametrize("line", OTHERS)
def test_other_settings_give_the_same_records(line, tmp_path, monkeypatch):
    monkeypatch.setattr(model, "CPU_BYTES", 100_000)  # a few workers in a chunk
    assert_same_records(tmp_path, f"{SMALL} {line}")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("line", LONG)
def test_an_extrapolated_clock_gives_the_same_times(line, tmp_path):
    assert_same_records(tmp_path, f"{SMALL} steps=263 evaluation.every_steps=110 optimizer.lr=0.003 {line}")


@pytest.mark.parametrize("problem", ["quadratic", "quadratic problem.noise=0.1 gpus_per_node=2", "consensus"])
def test_a_known_optimum_gives_the_same_records(problem, tmp_path):
    assert_same_records(tmp_path, f"launcher=simulated nodes=6 steps=12 algorithm=d2 topology=ring problem={problem}")


SYNTHETIC = "dataset=synthetic dataset.shape=[3,8,8] dataset.train_samples=64 dataset.test_samples=16"
IMAGES = f"{BASE} {SYNTHETIC} steps=5 evaluation.every_steps=3 batch_size=4"


@pytest.mark.parametrize(
    "line",
    [
        "algorithm=sgp model=resnet20",
        "algorithm=local_sgd model=resnet20 nodes=2 gpus_per_node=2 evaluation.batch_norm=own",
        "algorithm=dpsgd model=resnet20 model.norm=evo nodes=2",
        "algorithm=allreduce model=cifar_cnn dataset.shape=[3,32,32] nodes=2 steps=2",
    ],
)
def test_normalisation_and_dropout_give_the_same_records(line, tmp_path):
    assert_same_records(tmp_path, f"{IMAGES} {line}")


@dataclass
class Normalised(Stepwise):
    """It treats a vector as a whole, and awaits its gossip one step later."""

    topology = "doubly_stochastic"

    def begin(self, worker, x):
        s = State(x)
        s.late = None
        return s

    async def step(self, worker, s):
        g = await worker.gradient(s.x)
        length = await worker.all_reduce(g.norm(), worker.everyone)
        s.x = worker.descend(s.x, (g - g.mean()).clamp(max=g.topk(9).values[-1]) / (g.norm() + length))
        if s.late is not None:
            s.x[:50] = (s.x[:50] + await s.late) / 2
        s.late = worker.mix(s.x[:50].clone(), worker.graph.at(s.k))
        s.k += 1


@dataclass
class Peeking(Stepwise):
    """From its tenth step on, it does something that tells the workers apart."""

    at: str = "rank"

    async def step(self, worker, s):
        g = await worker.gradient(s.x)
        factors = {
            "rank": lambda: worker.rank + 1,
            "norm": lambda: 2 if g.norm() > 0.5 else 1,
            "loss": lambda: worker.last_loss,
            "noise": lambda: 1 + torch.rand(()),
            "group": lambda: worker.adjacent(2).ranks[0] + 1,
        }
        s.x = worker.descend(s.x, g * factors[self.at]() if s.k >= 9 else g)
        s.k += 1


@dataclass
class Viewing(Stepwise):
    """It averages one layer in each step, through a view of its model."""

    def begin(self, worker, x):
        s = State(x)
        s.parts = [x[layer.place] for layer in worker.layers]
        return s

    async def step(self, worker, s):
        s.x.copy_(worker.descend(s.x, await worker.gradient(s.x)))
        part = s.parts[s.k % len(s.parts)]
        part.copy_(await worker.all_reduce(part, worker.everyone))
        s.k += 1


@dataclass
class Swapping(Stepwise):
    topology = "static"

    async def step(self, worker, s):
        x = worker.descend(s.x, await worker.gradient(s.x))
        received = await worker.swap((x,), worker.graph.at(0))
        s.x = sum((m for (m,) in received), x) / (1 + len(received))


class Wired(torch.nn.Module):
    """Its seed decides which layer its last one reads."""

    def __init__(self, classes):
        super().__init__()
        self.layers = torch.nn.ModuleList(torch.nn.Linear(64, size) for size in (64, 64, 64, classes))
        self.source = int(torch.randint(3, ()))

    def forward(self, x):
        hidden = [layer(x.flatten(1)).relu() for layer in self.layers[:3]]
        return self.layers[3](sum(hidden) + hidden[self.source])


def test_each_seed_has_its_own_model(tmp_path):
    lines = [f"{BASE} model={__name__}:Wired seed={seed}" for seed in range(4)]
    stacked, expected = (make(tmp_path / each, lines, each) for each in ("auto", "false"))
    assert [run[1] for run in stacked] == [[*map(close_to, run[1])] for run in expected]


@pytest.mark.parametrize(("graph", "engine"), [("ring", "stacked"), ("chain", "events")])
def test_swapping_adds_no_messages_unasked(graph, engine, tmp_path):
    assert_same_records(tmp_path, f"{SMALL} algorithm={__name__}:Swapping topology={graph}", engine)


def test_a_users_method_is_stacked_too(tmp_path):
    assert_same_records(tmp_path, f"{SMALL} algorithm={__name__}:Normalised topology=ring steps=60")


@pytest.mark.parametrize(
    "line",
    [
        *(f"algorithm={__name__}:Peeking algorithm.at={at}" for at in ("rank", "norm", "loss", "noise", "group")),
        "algorithm=adpsgd",
        "algorithm=lsgd",
        "algorithm=sgp algorithm.overlap=1",
        "algorithm=diloco algorithm.dropped=0.5",
        "algorithm=sgp cluster.inter.loss=0.1",
        "algorithm=relaysgd topology=star nodes=10 batch_size=4",
    ],
)
def test_what_needs_separate_workers_gets_the_event_engine(line, tmp_path):
    assert_same_records(tmp_path, f"{SMALL} {line}", engine="events")


def test_the_log_names_the_line_that_needs_separate_workers(tmp_path, capsys):
    make(tmp_path, [f"{SMALL} algorithm={__name__}:Peeking algorithm.at=norm"])
    assert "(the method branches on a tensor's value, at test_stacked.py:" in capsys.readouterr().out


SWEEPS = [
    f"{SMALL} algorithm=dpsgd topology=ring problem.dtype=float32 sampling=dirichlet",
    f"{SMALL} algorithm=local_sgd optimizer=plain_sgd optimizer.weight_decay=0 problem.dtype=float32",
    f"{SMALL} algorithm=slowmo algorithm.period=3",  # it reads the rate
    f"{SMALL} algorithm=noloco algorithm.period=3",  # it reads the seed
    f"{SMALL} algorithm=diloco algorithm.period=4 compression=int4",
    f"{SMALL} algorithm={__name__}:Normalised topology=ring",
    f"{SMALL} algorithm={__name__}:Viewing",
    "launcher=simulated nodes=6 steps=40 evaluation.every_steps=1 algorithm=relaysgd topology=chain problem=quadratic "
    "evaluation.stop_at=1",
]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("line", SWEEPS)
def test_a_run_has_the_same_bits_in_any_stack(line, tmp_path):
    """The highest rate diverges, and leaves the stack."""
    runs = [f"seed={seed} optimizer.lr={lr}" for seed in (0, 1) for lr in (0.1, 0.5, 9e5)]
    runs += ["optimizer.lr=0.1 cluster=islands_1g", "optimizer.lr=0.1 cluster.inter.latency_s=0.1"]
    lines = [f"{line} evaluation.stop_diverged=true evaluation.patience=1 {run}" for run in runs]
    together = make(tmp_path / "together", lines)
    assert {summary["engine"] for summary, _, _ in together} == {"stacked"}
    assert any("stopped_at" in summary for summary, _, _ in together)
    assert together == [make(tmp_path / str(at), [each])[0] for at, each in enumerate(lines)]


def test_runs_that_differ_in_their_cluster_are_trained_once(tmp_path, monkeypatch):
    begin, sizes = training.Training._begin, []
    monkeypatch.setattr(training.Training, "_begin", lambda *given: sizes.append(len(given[1])) or begin(*given))
    lines = [f"{SMALL} seed={seed} cluster={name}" for seed in (0, 1, 2) for name in ("10gbe", "islands_1g")]
    configs = [configure(*line.split(), results_dir=tmp_path) for line in lines]
    assert engines.stacks_of([*configs, configure(*SMALL.split(), "algorithm=sgp", results_dir=tmp_path)], 1) == [
        [*range(6)],
        [6],
    ]
    fast, slow, *_ = (summary for summary, _, _ in make(tmp_path, lines))
    assert sizes == [1, 3]  # the first is a rehearsal
    assert (fast["loss_mean_model"], fast["training_time_s"] < slow["training_time_s"]) == (
        slow["loss_mean_model"],
        True,
    )


def test_the_threads_do_not_change_the_bits(tmp_path, monkeypatch):
    monkeypatch.setattr(model, "CPU_BYTES", 100_000)
    one, two = (make(tmp_path / str(n), [f"{SMALL} algorithm=sgp launcher.threads={n}"]) for n in (1, 2))
    assert one == two


@pytest.mark.parametrize(
    "line",
    [
        f"{SMALL} algorithm=sgp algorithm.overlap=2 algorithm.merge=exact optimizer=adamw steps=40",
        f"{SMALL} algorithm=eager_diloco algorithm.period=3 compression=int8 compression.feedback=false steps=40",
        f"{SMALL} algorithm=diloco algorithm.period=3 compression=top_k steps=40",
        f"{SMALL} algorithm={__name__}:Normalised topology=ring steps=40 evaluation.patience=5",
        f"{IMAGES} algorithm=local_sgd algorithm.period=3 model=resnet20 nodes=2 steps=18 evaluation.every_steps=9",
    ],
)
def test_a_stack_that_was_killed_resumes_with_the_same_bits(line, tmp_path, monkeypatch):
    lines, add = [f"{line} seed={seed}" for seed in (0, 1)], records.Record.add
    monkeypatch.setattr(model, "CPU_BYTES", 100_000)  # chunks take their local steps ahead

    def killing(record, outcome):
        if record.timeline.step == 14:
            raise KeyboardInterrupt
        add(record, outcome)

    with monkeypatch.context() as patch:
        patch.setattr(records.Record, "add", killing)
        patch.setattr(stack.Timer, "is_due", True)
        with pytest.raises(KeyboardInterrupt):
            make(tmp_path / "killed", lines)
    assert checkpoints.newest(tmp_path / "killed/0")["step"] >= 12
    with monkeypatch.context() as patch:
        patch.setattr(StackedWorker, "initial", None)  # so it cannot begin again
        resumed = make(tmp_path / "killed", lines)
    assert resumed == make(tmp_path / "whole", lines)
    assert not checkpoints.newest(tmp_path / "killed/0")


def test_a_stack_that_must_be_split_late_goes_on_from_its_checkpoints(tmp_path, monkeypatch):
    lines = [f"{SMALL} algorithm=slowmo algorithm.period=9 seed={s} optimizer.lr={lr}" for s in (0, 1) for lr in (1, 2)]
    whole = make(tmp_path / "whole", lines)
    monkeypatch.setattr(stack.Timer, "is_due", True)
    assert make(tmp_path / "saved", lines) == whole


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", METHODS)
def test_a_built_in_method_can_be_saved(method, tmp_path, monkeypatch):
    save, saved = training.Training.save, []
    monkeypatch.setattr(stack.Timer, "is_due", True)
    monkeypatch.setattr(training.Training, "save", lambda *given: saved.append(save(*given)))
    make(tmp_path, [f"{SMALL} algorithm={method}"])
    updates = 1 if method.split()[0] in FEDERATED else 10  # a round has several steps
    assert all(saved[:updates])
