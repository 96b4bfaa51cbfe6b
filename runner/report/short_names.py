"""Shorten a legend to the names that papers use, and say in the caption what they stand for."""

import re
from collections.abc import Iterable

from distsgd.runner.runs.metrics import EVALUATED

NAMES = {  # any other method keeps the name of its option
    "adpsgd": "AD-PSGD",
    "allreduce": "AllReduce",
    "async_sgd": "Async SGD",
    "bmuf": "BMUF",
    "choco": "CHOCO-SGD",
    "d2": "D²",
    "decoupled_momentum": "DeMo",
    "diloco": "DiLoCo",
    "downpour": "Downpour",
    "dpsgd": "D-PSGD",
    "eager_diloco": "Eager DiLoCo",
    "eamsgd": "EAMSGD",
    "easgd": "EASGD",
    "gossip_pga": "Gossip-PGA",
    "gossip_pull": "Pull gossip",
    "gossip_push": "Push gossip",
    "hier_avg": "Hier-AVG",
    "k_avg": "K-AVG",
    "local_sgd": "Local SGD",
    "muloco": "MuLoCo",
    "noloco": "NoLoCo",
    "osgp": "OSGP",
    "post_local_sgd": "Post-local SGD",
    "relaysgd": "RelaySGD",
    "sasgd": "SASGD",
    "sgp": "SGP",
    "slowmo": "SlowMo",
    "slowmo_osgp": "SlowMo-OSGP",
    "slowmo_sgp": "SlowMo-SGP",
    "sparseloco": "SparseLoCo",
    "split_local_sgd": "Split Local SGD",
    "step_ahead": "Step ahead",
    "sparta": "SPARTA",
    "streaming_diloco": "Streaming DiLoCo",
    "sync_sgd": "Sync SGD",
}
PUBLISHED = ", published ("  # the label of a published value has this between its method and its source
_LONGEST = 48  # characters; a longer name would wrap in one column of a paper
_METHOD = re.compile(r"([\w./]+)(?: \((overlapped|[\w.]+=[^()]*)\))?(?=$|[,:] | \()")


def shortened(labels: Iterable[str]) -> tuple[dict[str, str], str]:
    """Return a short name for each label, and sentences with the settings that the names leave out.

    Different lines keep different names. The published values of one source share a name, and come last.

    >>> names, left_out = shortened(["sgp", "sgp (overlap=1)", "dpsgd (in_turns=true), cluster 10gbe"])
    >>> [*names.values()], left_out
    (['SGP', 'SGP (overlap=1)', 'D-PSGD, 10gbe'], 'D-PSGD is dpsgd (in_turns=true).')
    """
    labels = list(labels)
    names = {label: label for label in labels if PUBLISHED not in label}
    methods = [found for label in names if (found := _METHOD.match(label))]
    options = dict.fromkeys(method[1] for method in methods)
    sentences = []
    for option in options:
        main = option.removeprefix("allreduce_then_")  # a warm-up is only named if it tells two lines apart
        title = NAMES.get(option if main in options else main, option)
        own, left_out = _variants(title, [method for method in methods if method[1] == option])
        names |= own
        sentences += left_out
    sources = {label: f"published ({label.partition(PUBLISHED)[2]}" for label in labels if PUBLISHED in label}
    return names | sources, " ".join(dict.fromkeys(sentences))


def _variants(title: str, lines: list[re.Match[str]]) -> tuple[dict[str, str], list[str]]:
    """Name the lines of one method by the settings in which they differ, or number them if those are long."""
    names = {}
    sentences = []
    model = next((each for each in EVALUATED.values() if all(x.string.endswith(f", {each}") for x in lines)), None)
    for line in lines:
        differing = [each for each in _settings(line) if not all(each in _settings(other) for other in lines)]
        name = title + (f" ({', '.join(each.removeprefix('then.') for each in differing)})" if differing else "")
        rest = line.string[line.end() :].removesuffix(f", {model}" if model else "")
        names[line.string] = name + re.sub(r", topology none\b|(?<=,) (cluster|topology)(?= )", "", rest)
        if differing != _settings(line) or title != NAMES.get(line[1], line[1]):
            sentences.append(f"{name} is {line[0]}.")
    if max(map(len, names.values())) > _LONGEST or len({*names.values()}) < len(names):
        names = {label: f"{title} {n}" if len(lines) > 1 else title for n, label in enumerate(names, 1)}
        return names, [f"{name} is {label}." for label, name in names.items()]
    return names, [*sentences, f"{title} is scored on the {model}."] if model else sentences


def _settings(line: re.Match[str]) -> list[str]:
    return re.split(r", (?=[\w.]+=)", line[2]) if line[2] else []
