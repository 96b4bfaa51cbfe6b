"""Runs a command with the stand-in in each of its Python processes."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

HOOK = "import sys, stand_in\nsys.meta_path.insert(0, stand_in.AfterTorch())\n"


def main():
    package = Path(__file__).resolve().parent
    sys.path.insert(0, str(package.parent))
    from stand_in import VARIABLE, WITHOUT_COMPILERS, native

    if len(sys.argv) < 3:
        sys.exit(f"usage: python {sys.argv[0]} cuda|mps[:COUNT[:BYTES]] COMMAND...")
    native.built()
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, package.name).symlink_to(package)
        Path(folder, "sitecustomize.py").write_text(HOOK)
        path = os.pathsep.join(filter(None, [folder, os.environ.get("PYTHONPATH")]))
        more = WITHOUT_COMPILERS | {"PYTHONPATH": path, VARIABLE: sys.argv[1]}
        sys.exit(subprocess.call(sys.argv[2:], env=os.environ | more))


if __name__ == "__main__":
    main()
