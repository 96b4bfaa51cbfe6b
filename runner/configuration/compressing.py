"""Build a run's compression, and check that it suits the messages of the method."""

import math
from functools import partial
from typing import TYPE_CHECKING

from distsgd.runner.build import build
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.identity import chosen
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from distsgd.algorithms.compression.encoding import Compression

KINDS = {
    "gradients": "gradients",
    "changes": "parameter changes",
    "early changes": "parameter changes that are averaged in the background",
    "differences": "differences between neighbours",
}


def make_compression(config: Config, algorithm: object) -> "Compression | None":
    """Return the compression, or None if the run has none."""
    config = Config.of(config)
    if not (node := config.compression) or node.get("_target_") is None:
        return None
    from distsgd.algorithms.compression.encoding import Compression, Encoding

    compression, method = build(node, "compression"), chosen(config, "algorithm")
    if not isinstance(compression, Compression):
        problem = "must be a Compression, see algorithms/compression/encoding.py"
        raise ConfigError("compression._target_", node["_target_"], problem)
    name = chosen(config, "compression")
    check_compression(compression, algorithm, config.workers, name, method)
    if getattr(algorithm, "sends", None) == {"differences"} and "compression.feedback" in config.typed:
        raise ConfigError("compression.feedback", ..., f"{method} corrects compression errors itself", "leave it out")
    has_layers = hasattr(compression, "share_by_shape") and config.cost.get("network")
    if config.timing_only and not (isinstance(compression, Encoding) or has_layers):
        problem = "needs the shapes of the layers, which a plan or problem=none only knows from cost.network"
        raise ConfigError("compression", name, problem, "choose a cost that has one, or use e.g. int8 or top_k")
    return compression


def check_compression(compression: "Compression", algorithm: object, workers: int, name: str, method: str) -> None:
    """Refuse a compression that does not suit the method. Errors use the names of both."""
    refusal = partial(ConfigError, "compression", name)
    if not getattr(algorithm, "synchronous", True):
        raise refusal(f"{method} is asynchronous, and only synchronous methods can compress", "leave it out")
    sends = getattr(algorithm, "sends", {"parameters"})
    if not isinstance(sends, set | frozenset) or not sends <= {*KINDS, "parameters"}:
        raise refusal(f"{method}.sends={sends}: must be a set of some of {', '.join(KINDS)}")
    if not sends:
        raise refusal(f"{method} sends nothing", "leave it out")
    if compression.skips_gradients and sends == {"gradients"}:
        raise refusal(f"does not compress gradients, and {method} sends nothing else", "leave it out")
    if "parameters" in sends:
        raise refusal(
            f"{method} sends parameters, so the compression error would never be corrected",
            "use a method that sends gradients (allreduce, sasgd), parameter changes (diloco, local_sgd, slowmo) or "
            "differences between neighbours (choco), or set `sends` in your own class",
        )
    if not sends <= compression.suits:
        sent = " and ".join(KINDS[kind] for kind in sorted(sends))
        others = "" if "early changes" in sends else ", top_k, random_k or sign"
        raise refusal(f"cannot compress {sent}, which {method} sends", f"use bfloat16, int8, int4{others}")
    if "early changes" in sends:
        require(not compression.feedback, "compression.feedback", True, f"{method} has no error feedback", "use false")
        if (share := getattr(compression, "share", 0.0)) * workers >= 2:
            problem = f"saves no bytes with {workers} workers, because in {method} each sends to all others"
            or_wait = ", or algorithm.overlap=0" if hasattr(algorithm, "overlap") else ""
            raise refusal(problem, f"use fewer than {math.ceil(2 / share)} workers{or_wait}")
