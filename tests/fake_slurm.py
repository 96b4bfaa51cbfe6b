"""Fakes SLURM's commands with shell scripts. A test sets their answers and reads their arguments."""

import os
from pathlib import Path

import pytest

HEAD = """\
#!/bin/sh
cd {folder}
cluster=here
for word; do case $word in --clusters=*) cluster=${{word#*=}};; esac; done
echo "$(basename "$0") $*" >> asked
"""
SQUEUE = """\
if env | grep -q '^SQUEUE_'; then exit 0; fi  # a user's filter hides all jobs
[ -z "$SLURM_CLUSTERS" ] || cluster=$SLURM_CLUSTERS
[ -e squeue.$cluster ] || { echo "squeue: error: '$cluster' can't be reached now" >&2; exit 1; }
cat squeue.$cluster
"""
SACCT = """\
[ -e sacct.$cluster ] || { echo 'Slurm accounting storage is disabled' >&2; exit 1; }
cat sacct.$cluster
"""
SBATCH = """\
case $1 in --test-only) script=$(cat); env=/dev/null;; *) script=$(cat "$1"); env=env.$(wc -l < ids);; esac
cells=$(echo "$script" | sed -n 's/^#SBATCH --array=0-\\([0-9]*\\).*/\\1/p')
cells=$((${cells:-0} + 1))
taken=$(cat taken)
if [ "$cells" -gt "$(cat largest)" ]; then
    cat too_large >&2
    exit 1
fi
if [ $((taken + cells)) -gt "$(cat most)" ]; then
    echo 'sbatch: error: QOSMaxSubmitJobPerUserLimit' >&2
    echo 'sbatch: error: Batch job submission failed: Job violates accounting/QOS policy' >&2
    exit 1
fi
env > "$env"
[ "$1" != --test-only ] || exit 0
echo $((taken + cells)) > taken
echo "$cells" >> ids
echo "Submitted batch job $(wc -l < ids)$(cat where)"
"""
SCONTROL = "echo 'ClusterName             = here'\n"


class FakeSlurm:
    """Puts the fake commands into `folder`, at the front of PATH. The default cluster, `here`, has an empty queue."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.folder = folder
        scripts = {
            "squeue": SQUEUE,
            "sacct": SACCT,
            "sbatch": SBATCH,
            "scontrol": SCONTROL,
            "scancel": "",
            "sinfo": "cat sinfo.here",
            "srun": "",
        }
        for name, script in scripts.items():
            (folder / name).write_text(HEAD.format(folder=folder) + script)
            (folder / name).chmod(0o755)
        for name, text in {
            "squeue.here": "",
            "ids": "",
            "taken": "0",
            "most": "1000",
            "largest": "1000",
            "too_large": "sbatch: error: Batch job submission failed: Invalid job array specification",
            "sinfo.here": "",
            "where": "",
            "asked": "",
        }.items():
            (folder / name).write_text(text)
        monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")

    def say(self, command: str, *lines: str, cluster: str = "here") -> None:
        """Set the answer of squeue (`4|RUNNING|None|n1|1:00`), sacct (`4|RUNNING`) or sinfo (`gpu|8|idle`)."""
        (self.folder / f"{command}.{cluster}").write_text("".join(f"{line}\n" for line in lines))

    def asked(self, command: str) -> list[str]:
        """Return the arguments of each call of a command."""
        lines = (self.folder / "asked").read_text().splitlines()
        return [line.partition(" ")[2] for line in lines if line.partition(" ")[0] == command]
