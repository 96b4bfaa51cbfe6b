"""Add new configuration keys to runner/settings/ledger.yaml, with their current defaults. Run this after adding a key.

    python scripts/update_ledger.py          # writes
    python scripts/update_ledger.py --check  # exit status 1 if a key is missing

Existing entries never change: see runner/settings/identity.py.
A new key of an existing option is also added to `<group>/*`, for users' options that inherit it.

A new method needs no entry, and gets one only if you name it: `update_ledger.py algorithm/mine`. Do that before its
first release. Its default settings then disappear from its label, and its runs get new identities once.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from omegaconf import DictConfig, OmegaConf

from distsgd.runner.settings.config import USUAL_GRADIENT_S, conf_dir
from distsgd.runner.settings.identity import GROUPS, LEDGER, OUTSIDE, VIRTUAL_GROUPS, flat


def defaults_now() -> dict[str, dict[str, Any]]:
    """Return the current defaults in conf/, for the top level ("") and each `<group>/<option>`."""
    sections = {"": _keys(conf_dir() / "config.yaml", "", {"defaults", "hydra", *OUTSIDE})}
    for group in (*GROUPS, *VIRTUAL_GROUPS):
        for path in sorted((conf_dir() / group).glob("*.yaml")):
            sections[f"{group}/{path.stem}"] = _keys(path, f"{group}.", {"defaults"})
    for defaults in sections.values():
        if defaults.get("compute.seconds") == "auto":  # runs store a number
            defaults["compute.seconds"] = USUAL_GRADIENT_S
    return sections


def _keys(path: Path, prefix: str, left_out: set[str]) -> dict[str, Any]:
    content = OmegaConf.to_container(_with_bases(path))
    assert isinstance(content, dict)
    kept = {str(key): value for key, value in content.items() if key not in left_out}
    return {key: value for key, value in flat(kept) if f"{prefix}{key}" not in OUTSIDE}


def _with_bases(path: Path) -> Any:
    """Load a file, merged over the files of the same folder that its `defaults` name."""
    content = OmegaConf.load(path)
    listed: list[Any] = content.get("defaults", []) if isinstance(content, DictConfig) else []
    bases = [base for base in listed if isinstance(base, str) and base not in ("schema", "_self_")]
    return OmegaConf.merge(*(_with_bases(path.with_name(f"{base}.yaml")) for base in bases), content)


def main() -> int:
    content = OmegaConf.to_container(OmegaConf.load(LEDGER)) if LEDGER.exists() else {}
    assert isinstance(content, dict)
    missing = 0
    for section, defaults in defaults_now().items():
        is_new = section not in content
        if is_new and section.startswith("algorithm/") and section not in sys.argv[1:]:
            continue
        entries = content.setdefault(section, {})
        for key, default in defaults.items():
            if key not in entries:
                missing += 1
                entries[key] = default
                if section and not is_new:
                    content.setdefault(f"{section.split('/')[0]}/*", {}).setdefault(key, default)
                print(f"{section or 'top level'}: {key} = {default}")
    if missing and "--check" not in sys.argv[1:]:
        head = "# key -> its default when it was added. Entries never change: see scripts/update_ledger.py.\n"
        LEDGER.write_text(head + OmegaConf.to_yaml(OmegaConf.create(content)))
    return 1 if missing and "--check" in sys.argv[1:] else 0


if __name__ == "__main__":
    sys.exit(main())
