"""Images or tokens per second, in all and per GPU, and the share of the GPUs' peak that a run uses (MFU).

`tflops_per_gpu` counts matrix products, convolutions and attention, and a backward pass as two forward passes. `mfu` is
that as a fraction of the GPU's 16-bit peak.
"""

import re

from distsgd.runner.runs.files import Row, read_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.schema import Config

PEAK_TFLOPS = {
    "GB200": 2500, "B200": 2250, "GH200": 989, "H200 NVL": 835, "H200": 989, "H100 NVL": 835, "H100 PCIe": 756,
    "H100": 989, "A100": 312, "A800": 312, "A40": 149.7, "A30": 165, "A10G": 70, "A10": 125, "L40S": 362, "L40": 181,
    "L4": 121, "T4": 65, "V100S": 130, "V100 PCIE": 112, "V100": 125, "MI325X": 1307, "MI300X": 1307,
}  # fmt: skip
"""The makers' peaks for dense 16-bit matrix products. The first entry whose words are all in a GPU's name counts."""
SPEEDS = ("images_per_s", "images_per_s_per_gpu", "tokens_per_s", "tokens_per_s_per_gpu", "mfu")


def peak_flops(gpu: str | None) -> float | None:
    """Return the peak of a GPU, or None if it is unknown or only a slice (MIG).

    >>> peak_flops("NVIDIA A100-SXM4-80GB"), peak_flops("NVIDIA RTX A4000")
    (312000000000000.0, None)
    """
    words = {*re.findall(r"\w+", gpu or "")}
    peaks = (1e12 * peak for name, peak in PEAK_TFLOPS.items() if {*name.split()} <= words and "MIG" not in words)
    return next(peaks, None)


def rates(samples_per_s: float, tokens_per_sample: float | None, processes: int) -> Row:
    key, per_s = "tokens_per_s" if tokens_per_sample else "images_per_s", samples_per_s * (tokens_per_sample or 1)
    return {key: per_s, f"{key}_per_gpu": per_s / processes}


def throughput(config: Config, samples_per_s: float, gpu: str | None) -> Row:
    """Return a run's rates. Real GPUs also get their TFLOP/s, and their MFU if the peak is known."""
    found = rates(samples_per_s, config.get("tokens_per_sample"), config.ranks)
    if gpu and config.flops_per_sample and not config.launcher.has_cluster:
        flops, peak = config.flops_per_sample * samples_per_s / config.ranks, peak_flops(gpu)
        found |= {"tflops_per_gpu": flops / 1e12, "mfu": peak and flops / peak}
    return found


def rates_of(summary: Row) -> Row:
    """Work out the rates for a summary of an earlier version."""
    seconds, batch, steps = (summary.get(key) for key in ("iteration_time_s", "global_batch_size", "iterations"))
    processes = (summary.get("nodes") or 0) * (summary.get("gpus_per_node") or 1)
    if not (seconds and batch and steps and processes and summary.get("dataset")) or summary.get("diverged_at"):
        return {}
    return rates(batch / seconds, (summary.get("tokens") or 0) / (steps * batch), processes)


def speed_written(values: Row, on_gpus: bool) -> str:
    """Format the result of `throughput`.

    >>> speed_written({"images_per_s": 9880.2, "images_per_s_per_gpu": 2470.05, "mfu": 0.194}, on_gpus=True)
    '9,880 images/s (2,470 per GPU, MFU 19 %)'
    """
    unit = "tokens" if "tokens_per_s" in values else "images"
    total, each = values[f"{unit}_per_s"], values[f"{unit}_per_s_per_gpu"]
    details = [f"{_rounded(each)} per GPU"] if on_gpus and each != total else []
    if values.get("mfu"):
        details.append(f"MFU {100 * values['mfu']:.2g} %")
    elif values.get("tflops_per_gpu"):
        details.append(f"{values['tflops_per_gpu']:.3g} TFLOP/s per GPU")
    return f"{_rounded(total)} {unit}/s" + (f" ({', '.join(details)})" if details else "")


def speed_so_far(run: RunFolder, config: Config, samples_per_s: float) -> str:
    """Describe the speed of a run that is training."""
    gpu = (read_json(run.attempts_file) or {}).get("gpu") if config.device == "cuda" else None
    return speed_written(throughput(config, samples_per_s, gpu), on_gpus=bool(gpu))


def _rounded(rate: float) -> str:
    return f"{rate:,.0f}" if rate >= 10 else f"{rate:.2g}"
