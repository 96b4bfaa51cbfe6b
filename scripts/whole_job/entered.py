"""Counts the files and classes of distsgd that one step of Trainer enters, on the first of two machines.

PYTHONPATH=scripts python -m whole_job.entered
"""

import json
import os
import secrets
import tempfile
from pathlib import Path

from whole_job.runs import Added, measure

TRACED_PASS = 20

if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        os.environ |= {"DISTSGD_SECRET": secrets.token_hex(16), "TRACED_PASS": str(TRACED_PASS)}
        measure("trainer", Added(), 1, Path(folder, "run"), lambda: None)
        found = json.loads(Path(folder, "run/machine-0/entered.json").read_text())
    classes = {(file, name.partition(".")[0]) for file, name in found if name[0].isupper()}
    print(f"{len({file for file, _ in found})} files, {len(classes)} classes and {len(found)} functions")
