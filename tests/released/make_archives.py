"""Runs releases from git, and stores the files that they write in `archives/`.

    python tests/released/make_archives.py COMMIT...

Run it once for a new release, with minio on the PATH. Never replace an archive to make a test pass.
The files are as the release wrote them, except for what describes this machine.
"""

import getpass
import io
import json
import os
import re
import secrets
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path

import stopped_joins
import stopped_starts
import torch
from releases import ARCHIVES, EIGHTH, FIFTH, FOURTH, SEVENTH, SIXTH, unpack

from distsgd.core.meeting.bucket import Bucket

HERE = Path(__file__).absolute().parent
# `private` holds copies below this machine's absolute paths. `team` and `store` hold the workers' addresses.
LEFT_OUT = {"__pycache__", "figures", "private", "team", "store"}
NEUTRAL = {"host": "host", "machine": "host", "working_folder": ".", "platform": "Linux"}


def run(commit: str, tree: Path, folder: Path) -> None:
    environment = unpack(commit, tree) | {"GLOO_SOCKET_IFNAME": "lo", "OMP_NUM_THREADS": "1"}
    command = [sys.executable, str(HERE / "archived.py"), commit]
    subprocess.run(command, cwd=folder, env=environment, check=True, timeout=600)


def run_with_a_bucket(commit: str, tree: Path, folder: Path) -> None:
    """Also copy the bucket's objects into the folder."""
    sys.path += [str(HERE.parent), str(HERE.parents[1] / "scripts")]
    from s3_server import S3Server

    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    with S3Server(folder.with_name("s3")) as server:
        os.environ.update(server.environment, BUCKET=f"{server.url}/saved", DISTSGD_SECRET=secrets.token_hex(32))
        run(commit, tree, folder)
        with closing(Bucket(server.url)) as bucket:
            for key in server.keys("saved"):
                (path := folder / "bucket" / key).parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(bucket.get(f"saved/{key}") or b"")


def with_relative_paths(checkpoint: Path) -> bytes:
    """Return a checkpoint of Lightning, whose callbacks store absolute paths."""

    def relative(value: object) -> object:
        if isinstance(value, dict):
            return {relative(key): relative(each) for key, each in value.items()}
        return value.removeprefix(f"{checkpoint.parents[1]}/") if isinstance(value, str) else value

    state = torch.load(checkpoint, weights_only=False)
    content = io.BytesIO()
    torch.save(state | {"callbacks": relative(state["callbacks"])}, content)
    return content.getvalue()


def anonymous(path: Path, scratch: Path) -> bytes:
    """Return a file's content without this machine's names."""
    content = with_relative_paths(path) if path.suffix == ".ckpt" else path.read_bytes()
    if path.name in ("environment.json", "attempts.json") or path.match("machines/*.json"):
        record = json.loads(content)
        content = json.dumps(record | {key: NEUTRAL[key] for key in NEUTRAL if key in record}, indent=2).encode()
        content = content.replace(os.fsencode(scratch), b"")  # from the command
    if path.suffix == ".json" and "started" in path.parts:  # these name the script's path and all machines
        content = content.replace(os.fsencode(scratch), b"")
        content = re.sub(rb'"machine": "[^"]*"', b'"machine": "host"', content)
    for folder in (scratch, HERE.parents[1], Path(sys.prefix), Path(sys.base_prefix)):
        if path.suffix == ".log":  # Ctrl-C leaves a traceback
            content = content.replace(os.fsencode(folder), b"")
        assert os.fsencode(folder) not in content, f"{path} names {folder}"
    for name in (socket.gethostname(), getpass.getuser()):
        assert not re.search(rf'["/ ]{re.escape(name)}["/\n]'.encode(), content), f"{path} names {name}"
    return content


def is_kept(name: Path) -> bool:
    """A stopped training keeps its views of the team, which hold no addresses."""
    is_view = name.parts[0] in ("joined", "started") and name.match("team/view-*.json")
    return is_view or LEFT_OUT.isdisjoint(name.parts)


def make(commit: str, scratch: Path) -> None:
    folder = shutil.copytree(HERE / "users", scratch / "user")
    (run_with_a_bucket if commit in (FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH) else run)(
        commit, scratch / "release", folder
    )
    for name in stopped_joins.TRAININGS if commit == FIFTH else ():
        stopped_joins.record(name, scratch / "release", folder / "joined" / name)
    for name in stopped_starts.TRAININGS if commit in (SIXTH, SEVENTH, EIGHTH) else ():
        stopped_starts.record(name, scratch / "release", folder / "started" / name)
    store(commit, folder, scratch)


def store(commit: str, folder: Path, scratch: Path) -> None:
    given = {folder / path.relative_to(HERE / "users") for path in (HERE / "users").rglob("*")}
    written = {path.relative_to(folder): path for path in sorted({*folder.rglob("*")} - given) if path.is_file()}
    contents = {name: anonymous(path, scratch) for name, path in written.items() if is_kept(name)}
    ARCHIVES.mkdir(exist_ok=True)
    with tarfile.open(ARCHIVES / f"{commit}.tar.xz", "w:xz") as files:
        for name, content in contents.items():
            entry = tarfile.TarInfo(str(name))  # it has no owner and no time
            entry.size = len(content)
            files.addfile(entry, io.BytesIO(content))


if __name__ == "__main__":
    for each in sys.argv[1:]:
        with tempfile.TemporaryDirectory() as temporary:
            make(each, Path(temporary))
