"""Run `experiments calibrate` under its name from the first release.

python scripts/calibrate.py here nodes=2 algorithm=sgp dataset=fashion_mnist model=lenet batch_size=32
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from pathlib import Path


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", help="of the cluster: cluster=NAME")
    parser.add_argument("--directory", type=Path, default=Path("calibrated"), help="DIR of --config-dir DIR")
    parser.add_argument("--rounds", type=int, default=2, help="of so many iterations")
    parser.add_argument("--iterations", type=int, default=20)
    arguments, typed = parser.parse_known_args()
    steps = max(10, arguments.rounds * arguments.iterations)
    options = ["--directory", str(arguments.directory), "--steps", str(steps)]
    command = [sys.executable, "-m", "distsgd.runner.experiments", "calibrate", arguments.name, *typed, *options]
    sys.exit(subprocess.run(command).returncode)


if __name__ == "__main__":
    main()
