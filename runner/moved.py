"""Keeps the released names of modules that have moved to `distsgd.core`. Both names give the same module."""

import sys
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

MODULES = {  # below distsgd.runner -> below distsgd.core, or a full name
    "torch_shortcuts": "torch_shortcuts",
    "configuration.losses": "distsgd.runner.configuration.failures",
    "configuration.letters": "conf.letters",
    "text": "text",
    **{name: f"conf.{name}" for name in ("build", "declarations", "names", "yaml_files")},
    "runs.board": "elastic.rendezvous",
    "runtimes.base": "member",
    "runtimes.encoding": "serialization",
    "runtimes.elastic.links": "elastic.connections",
    "runtimes.elastic.team": "elastic.membership",
    **{f"machine.{name}": name for name in ("clock", "suspension")},
    **{f"runtimes.{name}": name for name in ("accounting", "handles", "missed", "vectors")},
    **{f"runtimes.{name}": name for name in ("elastic.joining", "elastic.sums", "real.driver", "real.exchange")},
    **{f"runtimes.{name}": name for name in ("real.interfaces", "real.mesh", "real.messages", "real.wire")},
}
NAMES = {  # what has another name there
    "clock": {"Split": "TimeBreakdown"},
    "elastic.connections": {"Links": "Connections"},
    "elastic.membership": {"Team": "Membership", "Seat": "PeerSettings", "BEATS_PER_CARD": "BEATS_PER_RECORD"},
    "elastic.rendezvous": {"Board": "Rendezvous"},
}


class _Forwarder(MetaPathFinder, Loader):
    def find_spec(self, name: str, path: Any = None, target: ModuleType | None = None) -> ModuleSpec | None:
        is_moved = name.startswith("distsgd.runner.") and name.removeprefix("distsgd.runner.") in MODULES
        return ModuleSpec(name, self) if is_moved else None

    def exec_module(self, module: ModuleType) -> None:
        place = MODULES[module.__name__.removeprefix("distsgd.runner.")]
        sys.modules[module.__name__] = new = import_module(place if "distsgd." in place else f"distsgd.core.{place}")
        vars(new).update({old: getattr(new, name) for old, name in NAMES.get(place, {}).items()})


def forward() -> None:
    sys.meta_path.append(_Forwarder())
