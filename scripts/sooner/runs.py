"""Runs `train.py` on hosts that are network namespaces, with a link that is scaled to its size and pace."""

import gzip
import json
import random
import re
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from benchmark_join import PLACE, TEXT, start, until
from networks.delay_line import far_apart
from networks.internet import Machine

from distsgd.runner.emulation.cabling import address

MODEL = "distilbert/distilgpt2"
LAYERS = 2  # of its six, so that two cores can stand for four machines
TRAINED = 196_608  # parameters, in its LoRA adapters
JOBS = {"LoRA": (42e6, 10.5), "full": (764e6, 4.1)}  # medians of public logs: trained parameters, and seconds per step
SAMPLES = 8  # in a step
TOKENS = 16  # in a sample
TRAINING = 4096  # samples
HELD_OUT = 512
LINKS = {"1 Gbit/s": (1e9, 0.001), "100 Mbit/s, 60 ms": (100e6, 0.06), "20 Mbit/s, 60 ms": (20e6, 0.06)}
BY_HAND = {  # flags for `start`, in place of "auto"
    "local steps": "--method split_local_sgd --set compression=int8",
}
RATE = 5e-4
ALONE = {"alone": RATE, "alone again": RATE + 1e-7}  # this shows whether the loss depends on rounding
SCRIPT = Path(__file__).with_name("train.py")
DISTSGD = "-m", "distsgd.cli"


class Run(NamedTuple):
    """One training. With `timed_steps`, it is ended early, and its time is scaled up."""

    way: str  # start, grow, ddp, or one of ALONE or BY_HAND
    steps: int  # of the script alone
    step_s: float
    link: str = "1 Gbit/s"
    slower: int = 1
    timed_steps: int = 0
    machines: int = 2
    job: str = "LoRA"  # to which the link is scaled


def prepare(folder: Path) -> None:
    """Write the model and the samples. The model keeps only the tokens that occur, which spares the CPU."""
    import torch
    from transformers import AutoModelForCausalLM, AutoTokenizer

    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    with gzip.open(TEXT, "rt", encoding="latin-1") as file:
        ids = tokenizer(re.sub(r"\s+", " ", file.read(600_000)[100_000:]), verbose=False)["input_ids"]
    used, numbers = torch.tensor([0, 1, *ids[: (TRAINING + HELD_OUT) * TOKENS]]).unique(return_inverse=True)
    samples = numbers[2:].view(-1, TOKENS).tolist()
    random.Random(0).shuffle(samples)
    settings = {"n_layer": LAYERS, "resid_pdrop": 0.0, "embd_pdrop": 0.0, "attn_pdrop": 0.0}
    model: Any = AutoModelForCausalLM.from_pretrained(MODEL, dtype="float32", **settings)
    table = model.get_input_embeddings().weight  # the output layer has the same
    table.data = table.data[used]
    model.config.vocab_size = len(used)
    model.save_pretrained(folder / "model")
    tokenizer.save_pretrained(folder / "model")
    (folder / "train.json").write_text(json.dumps(samples[:TRAINING]))
    (folder / "held_out.json").write_text(json.dumps(samples[TRAINING:]))


def measure(run: Run, inputs: Path, folder: Path) -> dict[str, Any]:
    """Return the seconds from the first pass to the first machine's saved model, and its held-out loss."""
    bits_per_s, round_trip_s = LINKS[run.link]
    real_trained, real_step_s = JOBS[run.job]
    faster = real_step_s / (run.step_s or real_step_s)
    link = bits_per_s / 8 * TRAINED / real_trained * faster, round_trip_s / faster
    once = folder / "host-0/times" if run.way == "ddp" else None  # it first sends the frozen model, which is not timed
    with far_apart(1 if run.way in ALONE else run.machines, *link, once) as networks, ExitStack() as stack:
        machines = [Machine(folder / f"host-{host}", each, address(host)) for host, each in enumerate(networks)]
        first = machines[0]
        for rank, each in enumerate(machines):
            stack.callback(each.kill)
            sample_s = run.step_s / SAMPLES * run.slower**rank
            batches = 4 // run.machines if run.way == "ddp" else 4
            start(each, *_launcher(run, rank), SCRIPT, inputs, sample_s, run.steps, ALONE.get(run.way, RATE), batches)
            until(lambda: run.way in (*ALONE, "ddp") or "this is machine" in first.output, machines)
        if run.timed_steps:
            until(lambda: run.timed_steps in _times(first), machines)
        else:
            until(lambda: all(each.exit_code == 0 for each in machines), machines)
    times = _times(first)
    found = {"chosen": "; then ".join(re.findall(r"It chose (.*?)(?:, which|\. Expect)", first.output))}
    found["chosen"] += "; unstable" * ("UNSTABLE" in first.output)
    found["chosen"] += "; the second machine gets no work" * ("NO WORK" in machines[-1].output)
    if run.timed_steps:
        half = run.timed_steps // 2
        return found | {"seconds": (times[run.timed_steps] - times[half]) / (run.timed_steps - half) * run.steps}
    end = json.loads((first.disk / "end.json").read_text())
    return found | {"seconds": end["saved_at"] - times[0], "loss": end["loss"]}


def _launcher(run: Run, rank: int) -> list[object]:
    if run.way in ALONE:
        return []
    if run.way == "ddp":
        group = f"--nnodes={run.machines}", f"--node-rank={rank}", f"--master-addr={address(0)}"
        return ["-m", "torch.distributed.run", *group]
    name = "start" if run.way != "grow" and rank == 0 else "join"
    flags = "--machines", run.machines, "--restarts", 0, *BY_HAND.get(run.way, "").split()
    return [*DISTSGD, name, PLACE, *flags, "--", sys.executable]


def _times(machine: Machine) -> dict[int, float]:
    file = machine.disk / "times"
    lines = file.read_text().split("\n")[:-1] if file.exists() else []
    return {int(step): float(time_s) for step, time_s in map(str.split, lines)}
