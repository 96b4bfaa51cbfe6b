"""The compression that a configuration asks for, checked against what the method sends."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from distsgd.runner.build import build
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import chosen
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from distsgd.algorithms.compression.encoding import Compression
    from distsgd.algorithms.worker import Algorithm


KINDS = {
    "gradients": "averaged gradients",
    "changes": "what a block of steps has changed",
    "early changes": "changes whose mean is awaited steps later",
    "differences": "differences between neighbours",
}


def make_compression(config: Config, algorithm: Algorithm) -> Compression | None:
    """None where messages hold vectors as they are.

    Raises:
        ConfigError: nothing supports it for what this method sends.
    """
    node = config.get("compression")
    if not node or node.get("_target_") is None:
        return None
    from distsgd.algorithms.compression.encoding import Compression, Encoding

    compression, name, method = build(node, "compression"), chosen(config, "compression"), chosen(config, "algorithm")
    if not isinstance(compression, Compression):
        raise ConfigError(
            f"compression._target_={node['_target_']}: must be a Compression, see algorithms/compression/encoding.py"
        )
    if not getattr(algorithm, "synchronous", True):
        raise ConfigError(f"compression={name}: {method} is asynchronous, whose messages have no means; leave it out")
    sends = getattr(algorithm, "sends", {"parameters"})
    if not isinstance(sends, set | frozenset) or not sends <= {*KINDS, "parameters"}:
        raise ConfigError(f"compression={name}: {method}.sends={sends}: must be a set of some of {', '.join(KINDS)}")
    if not sends:
        raise ConfigError(f"compression={name}: {method} sends nothing; leave it out")
    if "parameters" in sends:
        raise ConfigError(
            f"compression={name}: what {method} sends is not made up for where a message leaves it out; compression is "
            "for averaged gradients (allreduce, sasgd), for what blocks of steps have changed (diloco, local_sgd, "
            "slowmo, ...), and for differences between neighbours (choco). A method of your own says what it `sends`"
        )
    if not sends <= compression.suits:
        sent = " and ".join(KINDS[each] for each in sorted(sends))
        others = "" if "early changes" in sends else ", top_k, random_k or sign"
        raise ConfigError(
            f"compression={name}: is not known for {sent}, which {method} sends; use bfloat16, int8 or int4{others}"
        )
    if compression.feedback and "early changes" in sends:
        raise ConfigError(f"compression.feedback=true: {method} does not remember what a message leaves out; use false")
    if sends == {"differences"} and "compression.feedback" in config.typed:
        raise ConfigError(f"compression.feedback: {method} sends later whatever a message has left out; leave it out")
    share, workers = getattr(compression, "share", 0.0), config.workers
    if "early changes" in sends and share * workers >= 2:
        waiting = ", or algorithm.overlap=0" if hasattr(algorithm, "overlap") else ""
        raise ConfigError(
            f"compression={name}: {method} has each worker send what it has to all others, which for {workers} of them "
            f"is no less than without; use fewer than {math.ceil(2 / share)} workers{waiting}"
        )
    if config.timing_only and not isinstance(compression, Encoding):
        raise ConfigError(
            f"compression={name}: how small it makes a network depends on its layers, which problem=none lacks; use "
            "another one there, such as int8 or top_k"
        )
    return compression
