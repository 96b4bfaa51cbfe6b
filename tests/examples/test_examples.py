"""Runs the scripts in docs/examples on two processes, as they are and with the edits that a user might make.

released/ holds the scripts of commit e11851f4, which had no pieces to import. Do not edit them.
"""

import bz2
import difflib
import json
import math
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest
import torch
from commandline import type_in
from networks.reserved_port import reserved_port

pytestmark = [pytest.mark.slow, pytest.mark.multiproc]

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "docs/examples"
STEPS, SAVE_EVERY, PERIOD = 26, 13, 10  # the checkpoint and the end both fall between two of DiLoCo's means
DILOCO = f'"diloco", period={PERIOD}, outer_momentum=0.5'
RECOMMENDED = '"sparseloco"'
ALLREDUCE = {DILOCO: '"allreduce"'}
PLAIN_DDP = {
    "import distsgd\n": (
        "import contextlib\n"
        "def plain(optimizer, *_, **__):\n"
        "    optimizer.averaged = optimizer.finish = contextlib.nullcontext\n"
        "    return optimizer\n"
    ),
    "distsgd.DistributedOptimizer": "plain",
    "all_ranks=True": "",
}
RESUMABLE = {
    "gpt_diloco": {  # keeps the first checkpoint
        "optimizer.save(out,": 'optimizer.save(out / f"checkpoint-{step}",',
        "optimizer.load(out,": f'optimizer.load(out / "checkpoint-{SAVE_EVERY}",',
    },
    "with_lightning": {  # Lightning shuffles differently after resuming, also with plain DDP
        "shuffle=True": 'sampler=torch.utils.data.DistributedSampler(rows[:-2048], 2, int(os.environ["RANK"]), False)'
    },
}
FRAMEWORKS = ["hf_trainer", "hf_accelerate", "with_lightning"]
every_script = pytest.mark.parametrize("script", ["gpt_diloco", *FRAMEWORKS])
every_framework = pytest.mark.parametrize("script", FRAMEWORKS)


class Run(NamedTuple):
    out: Path
    loss: float
    weights: list[tuple[str, str]]  # both ranks' checksums before each step
    output: str


def source_of(script):
    return ((Path(__file__).parent if script.startswith("released/") else EXAMPLES) / f"{script}.py").read_text()


def prepare(folder, script, edits):
    """Write the edited script and its text into a folder, and return the script's command line."""
    source = source_of(script).replace(RECOMMENDED, DILOCO)  # its workers are equal after a mean, which tests can see
    for old, new in ({"= 200, 20": f"= {STEPS}, {SAVE_EVERY}"} | edits).items():
        assert old in source
        source = source.replace(old, new)
    (folder / "train.py").write_text(source)
    with bz2.open(ROOT / "runner/data/shakespeare.txt.bz2") as text:
        (folder / "input.txt").write_bytes(text.read(20_000))
    return ["train.py", "input.txt", "out"]


def final_loss(output):
    return float(re.search(r"final model: validation loss (\S+)", output)[1])


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """Return a function that runs a script. Tests that ask for the same run share it."""
    runs = {}

    def run(script, edits=None, checkpoint=None):
        if (key := repr((script, edits or {}, checkpoint))) in runs:
            return runs[key]
        folder = tmp_path_factory.mktemp(Path(script).name)
        if checkpoint:
            (folder / "out").mkdir()
            (shutil.copytree if checkpoint.is_dir() else shutil.copy)(checkpoint, folder / "out" / checkpoint.name)
            if (states := checkpoint.with_name("distsgd_ranks")).exists():
                shutil.copytree(states, folder / "out" / states.name)
        print(json.dumps([str(folder), *prepare(folder, script, edits or {})]), file=server.stdin, flush=True)
        statuses = json.loads(server.stdout.readline())
        output = "".join((folder / f"rank{rank}.log").read_text() for rank in range(2))
        assert statuses == [0, 0], output
        assert not re.search("Traceback|Exception ignored|another worker's state", output), output
        weights = [(folder / f"rank{rank}.weights").read_text().split() for rank in range(2)]
        assert all(weights)
        runs[key] = Run(folder / "out", final_loss(output), [*zip(*weights, strict=True)], output)
        return runs[key]

    command = [sys.executable, Path(__file__).with_name("script_server.py")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        yield run


def test_diloco_adds_three_lines_to_the_ddp_script():
    scripts = [source_of(name).split('"""', 2)[2].splitlines() for name in ("gpt_ddp", "released/gpt_diloco")]
    assert [line[0] for line in difflib.ndiff(*scripts) if line[0] in "+-" and line[2:]] == ["+"] * 3


@pytest.mark.gate
@every_script
def test_the_loss_falls_well_below_that_of_guessing(run, script):
    assert run(script).loss < math.log(256) - 1.5


@every_script
def test_the_loss_falls_with_the_scripts_own_method(run, script):
    assert RECOMMENDED in source_of(script)
    assert run(script, {DILOCO: RECOMMENDED}).loss < math.log(256) - 1


@pytest.mark.gate
@every_script
def test_workers_are_equal_only_after_a_mean(run, script):
    weights = run(script).weights
    assert len(weights) == STEPS
    assert [step for step, (a, b) in enumerate(weights) if a == b and a != weights[0][0]] == [PERIOD, 2 * PERIOD]


@every_script
def test_allreduce_gives_the_same_bits_as_plain_ddp(run, script):
    ours = run(script, ALLREDUCE)
    plain = run("gpt_ddp") if script == "gpt_diloco" else run(f"released/{script}", PLAIN_DDP)
    assert (ours.loss, ours.weights) == (plain.loss, plain.weights)


@pytest.mark.parametrize("script", ["hf_trainer", "with_lightning"])
def test_a_run_that_is_too_short_for_its_method_is_told_so_once(run, script):
    assert run(script, {DILOCO: '"sparseloco"'}).output.count(f"if the training ends after {STEPS} steps") == 1
    assert "if the training ends" not in run(script).output


def first_checkpoint(whole):
    (checkpoint,) = whole.out.glob(f"checkpoint-*{SAVE_EVERY}*")
    return checkpoint


def resume(run, script, whole):
    return run(script, RESUMABLE.get(script), first_checkpoint(whole))


def released(run, script):
    return run(f"released/{script}", RESUMABLE.get(script) if script in FRAMEWORKS else None)


@every_script
def test_a_resumed_run_gives_the_same_bits(run, script):
    whole = run(script, RESUMABLE.get(script))
    resumed = resume(run, script, whole)
    assert (resumed.loss, resumed.weights) == (whole.loss, whole.weights[SAVE_EVERY:])


@every_script
def test_the_released_script_gives_the_same_bits(run, script):
    new, old = run(script, RESUMABLE.get(script)), released(run, script)
    assert (new.loss, new.weights) == (old.loss, old.weights)


@every_framework
def test_a_checkpoint_of_the_released_script_resumes_to_the_same_bits(run, script):
    whole = released(run, script)
    resumed = resume(run, script, whole)
    assert (resumed.loss, resumed.weights) == (whole.loss, whole.weights[SAVE_EVERY:])


@every_framework
def test_a_rank_reads_only_its_own_state(run, script):
    def states_read(whole, rank):
        names = (resume(run, script, whole).out.parent / f"rank{rank}.read").read_text().split()
        return [name for name in names if re.search("distsgd|optimizer|ckpt", name)]

    for rank in range(2):
        assert states_read(run(script, RESUMABLE.get(script)), rank) == [f"distsgd_rank{rank}.pt"]
        assert states_read(released(run, script), rank) == []  # the file with all states is only mapped


@every_framework
def test_a_checkpoint_holds_the_average(run, script):
    from safetensors.torch import load_file

    checkpoint = first_checkpoint(run(script, RESUMABLE.get(script)))
    if script == "with_lightning":
        content = torch.load(checkpoint)
        weights, folder = content["state_dict"], checkpoint.with_name("distsgd_ranks") / content["distsgd_folder"]
    else:
        weights, folder = load_file(checkpoint / "model.safetensors"), checkpoint
    states = [torch.load(folder / f"distsgd_rank{rank}.pt") for rank in range(2)]
    a, b = ((state.get("optimizers") or state["optimizer_states"])[0]["distsgd"]["x"] for state in states)
    assert not torch.equal(a, b)
    saved = torch.cat([each.flatten() for each in weights.values()])  # safetensors sorts the names
    assert torch.equal(saved.sort().values, ((a + b) / 2).sort().values)


def test_a_subclass_of_trainer_keeps_one_checkpoint_trains_twice_and_refuses_sharding(run):
    refusals = """
from distsgd import ConfigError
def refusal(**settings):
    try:
        distribute(trainer, **settings)
    except ConfigError as error:
        return error.key
assert refusal(elastic=True) == "elastic"
for key in ("deepspeed", "fsdp"):
    setattr(arguments, key, True)
    assert refusal() == key
    setattr(arguments, key, None)
"""
    again = """
assert refusal() == "trainer"
for older in out.glob("checkpoint-*"):  # within a second of the next one, Trainer would take it for the newer
    __import__("os").utime(older, (0, 0))
arguments.max_steps = 2
trainer.train()
"""
    edits = {
        "Trainer, TrainingArguments,": "Seq2SeqTrainer as Trainer, Seq2SeqTrainingArguments as TrainingArguments,",
        "report_to=": "save_total_limit=1, report_to=",
        "\ndistribute(": f"{refusals}distribute(",
        "trainer.accelerator.end_training()": again,
    }
    ours, plain = run("hf_trainer", edits), run("hf_trainer")
    assert (ours.loss, ours.weights[:STEPS], len(ours.weights)) == (plain.loss, plain.weights, STEPS + 2)
    (checkpoint,) = ours.out.glob("checkpoint-*")
    assert len([*checkpoint.glob("distsgd_rank*.pt")]) == 2


def test_lightnings_moving_average_ends_the_same_on_all_ranks(run):
    same = "both = trainer.strategy.all_gather(model.layers[2].weight)\nassert torch.equal(*both)\n"
    edits = {
        "import ModelCheckpoint": "import EMAWeightAveraging, ModelCheckpoint",
        "callbacks=ModelCheckpoint(": "callbacks=[EMAWeightAveraging(decay=0.9), ModelCheckpoint(",
        "save_top_k=-1)": "save_top_k=-1)]",
        "(metrics,) =": f"{same}(metrics,) =",
    }
    ours = run("with_lightning", edits)
    last = torch.load(ours.out / f"checkpoint-{STEPS:06}.ckpt")["state_dict"]
    final = torch.load(ours.out / "final.ckpt")["state_dict"]
    torch.testing.assert_close(last, final, rtol=0, atol=0)


def test_lightning_deletes_the_ranks_files_with_their_checkpoint(run):
    out = run("with_lightning", {"save_top_k=-1": "save_top_k=1, save_last=True"}).out
    named = {file.name: torch.load(file)["distsgd_folder"] for file in out.glob("*.ckpt") if file.stem != "final"}
    assert named.keys() == {f"checkpoint-{STEPS:06}.ckpt", "last.ckpt"}
    assert {folder.name for folder in (out / "distsgd_ranks").iterdir()} == {*named.values()}


@pytest.mark.parametrize("script", ["hf_trainer", "hf_accelerate"])
@pytest.mark.parametrize("folder", ["final", f"checkpoint-{SAVE_EVERY}"])
def test_safetensors_files_hold_the_same_model_as_with_plain_ddp(run, script, folder):
    from safetensors.torch import load_file

    runs = run(script), run(script, ALLREDUCE), run(f"released/{script}", PLAIN_DDP)
    diloco, allreduce, plain = (load_file(each.out / folder / "model.safetensors") for each in runs)
    assert diloco.keys() == plain.keys()
    torch.testing.assert_close(allreduce, plain, rtol=0, atol=0)


@pytest.mark.parametrize("ending", ["dist.destroy_process_group()", ""])
def test_a_script_can_end_without_finish_while_messages_are_in_flight(run, ending):
    edits = {DILOCO: '"osgp"', "optimizer.finish()": "", "dist.destroy_process_group()": ending}
    assert len(run("gpt_diloco", edits).weights) == STEPS


def torchrun(folder, edits):
    options = ["--nproc-per-node=2", "--master-addr=127.0.0.1", f"--master-port={reserved_port()}"]
    script = prepare(folder, "gpt_diloco", edits)
    return type_in(*options, *script, cwd=folder, command="torchrun", CUDA_VISIBLE_DEVICES="")


def test_a_killed_script_resumes_to_the_same_loss_under_torchrun(run, tmp_path):
    kill = f"if (rank, step) == (1, {STEPS}): os.fsync = lambda _: os.kill(os.getpid(), {signal.SIGKILL:d})\n        "
    killed = torchrun(tmp_path, {"optimizer.save(": kill + "optimizer.save("})  # in the middle of a checkpoint
    assert "SIGKILL" in killed.stderr
    assert "final model" not in killed.stdout

    resumed = torchrun(tmp_path, {})
    assert resumed.status == 0, resumed.stderr
    assert re.findall(r"step (\d+):", resumed.stdout) == [str(STEPS)]
    assert final_loss(resumed.stdout) == run("gpt_diloco").loss


@pytest.mark.parametrize(
    "precision",
    ['"bf16-mixed", "cpu"', '"16-mixed", "cpu", torch.amp.GradScaler("cpu", 2.0**21)'],
    ids=["bf16", "fp16 with overflows"],
)
def test_lightning_clips_in_mixed_precision_as_with_plain_ddp(run, precision):
    edits = {"logger=False": f"logger=False, plugins=lightning.pytorch.plugins.MixedPrecision({precision})"}
    ours, plain = run("with_lightning", edits | ALLREDUCE), run("released/with_lightning", edits | PLAIN_DDP)
    assert (ours.loss, ours.weights) == (plain.loss, plain.weights)


def test_finish_keeps_the_best_model_that_trainer_has_loaded(run):
    first_is_best = 'load_best_model_at_end=True, metric_for_best_model="loss", greater_is_better=True'
    out = run("hf_trainer", {"report_to=": f"{first_is_best}, report_to="}).out
    final, best = (out / folder / "model.safetensors" for folder in ("final", f"checkpoint-{SAVE_EVERY}"))
    assert final.read_bytes() == best.read_bytes()


def test_allreduce_equals_ddp_if_the_first_gradient_comes_from_a_reentrant_checkpoint(run):
    edits = {
        "block(x, mask, is_causal=True)": "torch.utils.checkpoint.checkpoint(block, x, mask, use_reentrant=True)",
        "ddp = ": "model.norm.requires_grad_(False)\nmodel.head.requires_grad_(False)\nddp = ",  # as with LoRA
    }
    assert run("gpt_diloco", edits | ALLREDUCE).weights == run("gpt_ddp", edits).weights
