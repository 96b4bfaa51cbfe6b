"""Measures `distsgd join` around an unchanged TRL script, on hosts with 100 Mbit/s and a round trip of 60 ms.

    python scripts/benchmark_join.py race --write     # two machines against one, and against DDP; 45 minutes
    python scripts/benchmark_join.py named --write    # after it: two methods that we name instead; 15 minutes
    python scripts/benchmark_join.py growth --write   # a third machine joins a running pair; 4 minutes

It needs root, iproute2, Debian's dict-gcide, TRL, and distilgpt2 from Hugging Face.

In `race` and `named`, a step stands for 60 ms on a GPU. Steps and link are slowed alike, and the times are scaled back.
Timers are not slowed, so "auto" underrates the link. The start, the checkpoints and the last average are not timed.
"""

import argparse
import gzip
import json
import os
import re
import secrets
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from networks.delay_line import far_apart
from networks.internet import Machine, forked

from distsgd.core.elastic.timing import DETECTION_S
from distsgd.runner.emulation.cabling import CABLE, address

ROOT, SCRIPT = Path(__file__).parents[1], Path(__file__).parent / "trainings/paced_sft.py"
MODEL, TEXT = "distilbert/distilgpt2", Path("/usr/share/dictd/gcide.dict.dz")
BYTES_PER_S, ROUND_TRIP_S = 100e6 / 8, 0.06
LENGTH, TOKENS, HELD_OUT = 64, 128, 48  # tokens of a sample and of a step; samples
GPU_FLOPS = 0.7e12  # a GTX 1050 Ti in float32, at a third of its peak
STEP_S = 4 * 82e6 * TOKENS / GPU_FLOPS  # LoRA needs 4 operations for each weight and token
GROWING_STEP_S, WINDOW = 0.2, 128
SETTLING_STEPS = 32  # "auto" has chosen by then
NAMED_STEPS = 192
NAMED = {  # we chose these after "auto" had lost the race
    "sparseloco": ("period=16", "compression={name: sparse_2bit, one_in: 16}"),
    "streaming_diloco": ("period=8", "overlap=4", "compression=int4", "outer_momentum=0.8"),
}
PLACE, PATIENCE_S = f"tcp://{address(0)}:29500/run", 3600


class Curve(NamedTuple):
    machines: int
    ends_s: dict[int, float]  # of each step, from the start of the first
    computed_s: float  # what the CPU has needed for a step
    saved: dict[int, Path]  # adapters, by step
    output: str


def prepare(folder: Path, is_tiny: bool) -> None:
    """Write the model, and the dictionary's text as samples. The last ones are held out."""
    from transformers import AutoConfig, AutoModelForCausalLM, AutoTokenizer

    (tokenizer := AutoTokenizer.from_pretrained(MODEL)).save_pretrained(folder / "model")
    tiny = AutoConfig.from_pretrained(MODEL, n_layer=1, n_embd=12, vocab_size=512, bos_token_id=0, eos_token_id=0)
    models: Any = AutoModelForCausalLM
    model = models.from_config(tiny) if is_tiny else models.from_pretrained(MODEL)
    model.save_pretrained(folder / "model")
    with gzip.open(TEXT, "rt", encoding="latin-1") as file:
        text = re.sub(r"\s+", " ", file.read(3_000_000)[100_000:])
    ids = [each % model.config.vocab_size for each in tokenizer(text, verbose=False)["input_ids"]]
    samples = [ids[start : start + LENGTH] for start in range(0, len(ids) - LENGTH, LENGTH)]
    held_out, training = samples[-1000:], samples[:-1000]
    (folder / "train.json").write_text(json.dumps(training))
    (folder / "held_out.json").write_text(json.dumps(held_out[:: len(held_out) // HELD_OUT][:HELD_OUT]))


def evaluate(folder: Path, adapters: Sequence[Path]) -> None:
    """Write each adapter's held-out loss beside it."""
    import torch
    from peft import PeftModel
    from transformers import AutoModelForCausalLM

    torch.set_num_threads(os.cpu_count() or 1)
    batches = torch.tensor(json.loads((folder / "held_out.json").read_text())).split(8)
    for adapter in adapters:
        model = PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(folder / "model"), adapter).eval()
        with torch.no_grad():
            loss = statistics.fmean(float(model(each, labels=each).loss) for each in batches)
        (adapter / "loss").write_text(str(loss))


def apart(function: Callable[[], None]) -> None:
    """This process must stay without threads, because the machines are its forks."""
    (process := forked(function)).join()
    if process.exitcode:
        sys.exit("a step of the benchmark has failed")


@contextmanager
def hosts(folder: Path, count: int, slowed: float, once: Path | None = None) -> Iterator[list[Machine]]:
    with far_apart(count, BYTES_PER_S / slowed, ROUND_TRIP_S * slowed, once) as networks, ExitStack() as stack:
        machines = [Machine(folder / f"host-{host}", each, address(host)) for host, each in enumerate(networks)]
        for each in machines:
            stack.callback(each.kill)
        yield machines


def start(machine: Machine, *words: object, threads: int = 1) -> None:
    variables = {"HF_HUB_OFFLINE": "1", "GLOO_SOCKET_IFNAME": CABLE, "PYTHONUNBUFFERED": "1"}
    variables["OMP_NUM_THREADS"] = str(threads)
    machine.start(partial(os.execve, sys.executable, [sys.executable, *map(str, words)], os.environ | variables))


def steps_of(machine: Machine) -> list[tuple[int, float, float]]:
    lines = (machine.disk / "times").read_text().split("\n")[:-1] if (machine.disk / "times").exists() else []
    return [(int(step), float(end_s), float(computed_s)) for step, end_s, computed_s in map(str.split, lines)]


def until(holds: Callable[[], object], machines: Sequence[Machine]) -> None:
    deadline_s = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > deadline_s or any(each.exit_code for each in machines):
            sys.exit("".join(f"\n--- {each.disk.name}\n{each.output[-3000:]}" for each in machines))
        time.sleep(0.5)


def check_nobody_failed(machines: Sequence[Machine]) -> None:
    if any("was left out" in each.output for each in machines):
        sys.exit("a machine was left out, so the tokens of this run cannot be counted")


def joining(*training: object, slowed: float = 1, method: str = "auto", settings: Sequence[str] = ()) -> list[object]:
    flags = ["--machines", 2, "--restarts", 0, "--method", method]
    flags += [f"--set={each}" for each in (f"detection_s={DETECTION_S * slowed}", *settings)]
    return ["-m", "distsgd.cli", "join", PLACE, *flags, "--", sys.executable, *training]


def run(folder: Path, name: str, slowed: float, steps: int, save_steps: int, most_s: float) -> Curve:
    """Train until the last step, or for `most_s` from the first. One machine is not timed: it keeps the pace."""
    training = SCRIPT, folder, 0 if name == "one" else STEP_S * slowed, steps, save_steps
    once = folder / "ddp/host-0/times" if name == "ddp" else None  # it first sends the frozen model, which is not timed
    with hosts(folder / name, 1 if name == "one" else 2, slowed, once) as machines:
        for rank, each in enumerate(machines):
            nodes = "--nnodes=2", f"--node-rank={rank}", f"--master-addr={address(0)}", "--master-port=29500"
            ways = {
                "one": training,
                "join": joining(*training, slowed=slowed),
                **{key: joining(*training, slowed=slowed, method=key, settings=NAMED[key]) for key in NAMED},
                "ddp": ("-m", "torch.distributed.run", *nodes, *training),
            }
            start(each, *ways[name], threads=(os.cpu_count() or 1) if name == "one" else 1)
        until(partial(steps_of, first := machines[0]), machines)

        def has_ended() -> bool:
            done = steps_of(first)
            return all(each.exit_code == 0 for each in machines) or done[-1][1] - done[0][1] > most_s

        until(has_ended, machines)
    check_nobody_failed(machines)
    done = steps_of(first)
    ends_s = {step: end_s - done[0][1] + STEP_S * slowed for step, end_s, _ in done}
    ends_s = {step: step * STEP_S * slowed for step in ends_s} if name == "one" else ends_s
    saved = {
        int(each.parent.name.partition("-")[2]): each.parent for each in first.disk.glob("out/*/trainer_state.json")
    }
    saved |= {steps: first.disk / "final"} if (first.disk / "final").exists() else {}
    computed_s = statistics.median(each for *_, each in done)
    return Curve(len(machines), {step: each / slowed for step, each in ends_s.items()}, computed_s, saved, first.output)


def race(folder: Path, options: argparse.Namespace) -> list[str]:
    slowed, steps = options.slowed, options.steps
    apart(partial(prepare, folder, is_tiny=False))
    curves = {name: run(folder, name, slowed, steps, steps // 8, PATIENCE_S) for name in ("one", "join")}
    losses = {name: losses_of(folder, curve.saved) for name, curve in curves.items()}
    to_beat_s = time_to(losses["one"][steps], losses["join"], curves["join"].ends_s) or curves["one"].ends_s[steps]
    curves["ddp"] = run(folder, "ddp", slowed, steps, 1, to_beat_s * slowed)
    losses["ddp"] = losses_of(folder, dict(sorted(curves["ddp"].saved.items())[-2:]))
    lines = [
        f"A step takes {1000 * STEP_S:.0f} ms. Steps and link were slowed {slowed:g} times; times are scaled back.",
        f"The CPU needed {curves['join'].computed_s / slowed / STEP_S:.0%} of that pace.",
        "",
        "| | tokens per second | times one machine | seconds to its last loss | steps | seconds | last loss |",
        "|---|--:|--:|--:|--:|--:|--:|",
    ]
    rates = {
        name: each.machines * TOKENS * max(each.ends_s) / max(each.ends_s.values()) for name, each in curves.items()
    }
    titles = {"one": "one machine", "join": "`distsgd join`", "ddp": "`torchrun` with DDP"}
    for name, curve in curves.items():
        reached_s, last = time_to(losses["one"][steps], losses[name], curve.ends_s), max(losses[name])
        cells = [titles[name], f"{rates[name]:,.0f}", f"{rates[name] / rates['one']:.2f}"]
        cells += ["not reached" if reached_s is None else f"{reached_s:.1f}", str(last), f"{curve.ends_s[last]:.1f}"]
        lines.append(f"| {' | '.join(cells)} | {losses[name][last]:.3f} |")
    lines += ["", *(f"- {titles[name]}, loss by step: {_listed(each)}" for name, each in losses.items())]
    return [*lines, *(f"- {line}" for line in re.findall(r'"auto" (?:measured|finds).*', curves["join"].output))]


def named(folder: Path, options: argparse.Namespace) -> list[str]:
    """Compare each run's last loss with one machine's losses in the kept race."""
    [kept] = re.findall(r"one machine, loss by step: (.*)", (ROOT / "results/checks/join_race.md").read_text())
    alone = {int(step): float(loss) for step, loss in re.findall(r"(\d+): ([\d.]+)", kept)}
    apart(partial(prepare, folder, is_tiny=False))
    lines = [
        f"Each run has {NAMED_STEPS} steps. "
        f"Steps and link were slowed {options.slowed:g} times; times are scaled back.",
        "",
        "| method | settings | tokens per second, times one machine | seconds | last loss | one machine needs |",
        "|---|---|--:|--:|--:|--:|",
    ]
    for name, settings in NAMED.items():
        curve = run(folder, name, options.slowed, NAMED_STEPS, 2 * NAMED_STEPS, PATIENCE_S)
        seconds, loss = curve.ends_s[NAMED_STEPS], losses_of(folder, curve.saved)[NAMED_STEPS]
        alone_s = time_to(loss, alone, {step: step * STEP_S for step in alone})
        needed = f"over {max(alone) * STEP_S:.1f}" if alone_s is None else f"{alone_s:.1f}"
        cells = f"{2 * NAMED_STEPS * STEP_S / seconds:.2f} | {seconds:.1f} | {loss:.3f} | {needed}"
        lines.append(f"| `{name}` | `{' '.join(settings)}` | {cells} |")
    return lines


def losses_of(folder: Path, saved: dict[int, Path]) -> dict[int, float]:
    apart(partial(evaluate, folder, [*saved.values()]))
    return {step: float((path / "loss").read_text()) for step, path in sorted(saved.items())}


def _listed(losses: dict[int, float]) -> str:
    return ", ".join(f"{step}: {loss:.3f}" for step, loss in losses.items())


def time_to(goal: float, losses: dict[int, float], ends_s: dict[int, float]) -> float | None:
    """Interpolate between the two checkpoints around the goal."""
    before = None
    for step, loss in losses.items():
        if loss <= goal:
            if before is None:
                return ends_s[step]
            share = (losses[before] - goal) / (losses[before] - loss)
            return ends_s[before] + share * (ends_s[step] - ends_s[before])
        before = step
    return None


def growth(folder: Path, _: argparse.Namespace) -> list[str]:
    """Three machines need more cores than there are, so the model is tiny. Only its pace is that of a real one."""
    apart(partial(prepare, folder, is_tiny=True))
    return [
        f"A step takes {1000 * GROWING_STEP_S:.0f} ms. Each speed is from {WINDOW} steps, in tokens per second.",
        "",
        "| method | a pair | after a third machine has joined | times the pair |",
        "|---|--:|--:|--:|",
        *(grown(folder, method) for method in ("auto", "sparseloco")),
    ]


def grown(folder: Path, method: str) -> str:
    """Return a row of the table."""
    command = joining(SCRIPT, folder, GROWING_STEP_S, 3000, 10_000, method=method)

    def tokens_per_s(machine: Machine) -> float:
        begun = len(steps_of(machine)) + SETTLING_STEPS
        until(lambda: len(steps_of(machine)) > begun + WINDOW, machines)
        return TOKENS * WINDOW / (steps_of(machine)[begun + WINDOW][1] - steps_of(machine)[begun][1])

    with hosts(folder / method, 3, 1) as machines:
        first, second, third = machines
        for each in (first, second):
            start(each, *command)
        pair = 2 * tokens_per_s(first)
        start(third, *command)
        three = 3 * tokens_per_s(third)
    check_nobody_failed(machines)
    chosen = ", and then ".join(re.findall(r"It chose (.*?)\. Expect", first.output))
    return f"| `{method}`{chosen and ', which chose '}{chosen} | {pair:,.0f} | {three:,.0f} | {three / pair:.2f} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parts = {"race": race, "named": named, "growth": growth}
    parser.add_argument("part", choices=parts)
    parser.add_argument("--slowed", type=float, default=38, help="how many times slower than the GPU the race runs")
    parser.add_argument("--steps", type=int, default=320, help="of the race; a multiple of 8")
    parser.add_argument("--write", action="store_true", help="keep the result in results/checks")
    options = parser.parse_args()
    os.environ["DISTSGD_SECRET"] = secrets.token_hex(16)
    machine = f"{os.cpu_count()} cores, load average at the start {os.getloadavg()[0]:.1f}."
    with tempfile.TemporaryDirectory() as folder:
        text = "\n".join([machine, *parts[options.part](Path(folder), options), ""])
    print(text)
    if options.write:
        (ROOT / f"results/checks/join_{options.part}.md").write_text(text)


if __name__ == "__main__":
    main()
