"""Chooses the folder for multiprocessing's sockets. Clusters often give a job a TMPDIR whose path is too long."""

import os
import tempfile
from multiprocessing import util

from distsgd.runner.errors import ConfigError

LONGEST = 107 - len("/pymp-12345678/listener-12345678")  # Linux allows 107 bytes in the path of a socket
SHORT = ("/tmp", "/var/tmp", "/dev/shm", f"/run/user/{os.getuid()}")


def make_room() -> None:
    """Create multiprocessing's temporary folder under a short path. Child processes use the same folder."""
    usual = tempfile.tempdir
    try:
        tempfile.tempdir = place()
        util.get_temp_dir()
    finally:
        tempfile.tempdir = usual


def place() -> str:
    """Return a writable folder with a short enough path, preferably TMPDIR."""
    try:
        places = [tempfile.gettempdir(), *SHORT]
    except OSError:  # Python found no writable temporary folder
        places = [*SHORT]
    for each in places:
        if len(os.fsencode(each)) <= LONGEST and os.access(each, os.W_OK | os.X_OK):
            return each
    problem = f"sockets need a writable folder with a path of at most {LONGEST} bytes (also tried {', '.join(SHORT)})"
    raise ConfigError("TMPDIR", os.environ.get("TMPDIR", ""), problem, "set TMPDIR to such a folder")
