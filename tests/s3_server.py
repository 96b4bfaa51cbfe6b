"""A real S3 server for tests and benchmarks. It needs `minio` on the PATH: conda-forge's package minio-server.

    with S3Server(folder) as server:
        os.environ.update(server.environment)
        place = f"{server.url}/run-7"

A process that has used a bucket cannot fork workers that use one. This module does not use it.
"""

import contextlib
import http.client
import os
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Self

from networks.reserved_port import reserved_port

PROGRAM = shutil.which("minio")
INSTALL = "needs minio on the PATH: micromamba create -p DIR -c conda-forge minio-server"
BUCKET, START_S = "distsgd", 60
QUIET = {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off"}


class S3Server:
    """Keeps its objects in `folder`. `prefix` goes before its command, such as nsenter. You must reach `host`."""

    def __init__(self, folder: Path, host: str = "127.0.0.1", port: int = 0, prefix: Sequence[str] = ()) -> None:
        port = port or reserved_port()
        self.folder, self.host, self.port, self._prefix = folder, host, port, prefix
        self.url, self._key, self._secret = f"s3://{BUCKET}", secrets.token_hex(8), secrets.token_hex(16)
        self.environment = {"AWS_ACCESS_KEY_ID": self._key, "AWS_SECRET_ACCESS_KEY": self._secret}
        self.environment |= dict.fromkeys(["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"], f"http://{host}:{port}")
        self.environment |= {"AWS_REGION": "us-east-1", "NO_PROXY": host}

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Return once it answers. After `stop`, it comes back with the same port and objects."""
        if not PROGRAM:
            raise FileNotFoundError(f"the S3 server {INSTALL}")
        data, log = self.folder / "data", self.folder / "minio.log"
        (data / BUCKET).mkdir(parents=True, exist_ok=True)
        command = [*self._prefix, PROGRAM, "server", "--quiet", "--address", f"{self.host}:{self.port}", str(data)]
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.folder), **QUIET}
        variables |= {"MINIO_ROOT_USER": self._key, "MINIO_ROOT_PASSWORD": self._secret}
        with log.open("w") as file:
            self.process = subprocess.Popen(command, env=variables, stdout=file, stderr=file)
        deadline_s = time.monotonic() + START_S
        while not self._is_ready():
            if self.process.poll() is not None or time.monotonic() > deadline_s:
                self.stop()
                raise RuntimeError(f"the S3 server did not start: {log.read_text()}")
            time.sleep(0.05)

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()

    def freeze(self, seconds: float) -> None:
        """Let all requests hang for a while."""
        self.process.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self.process.send_signal(signal.SIGCONT)

    def keys(self, folder: str = "") -> list[str]:
        """Return the keys below a folder of the bucket, as the server's disk has them."""
        top = self.folder / "data" / BUCKET / folder
        return sorted(os.path.relpath(path, top) for path, _, files in os.walk(top) if "xl.meta" in files)

    def _is_ready(self) -> bool:
        connection = http.client.HTTPConnection(self.host, self.port, timeout=5)
        with contextlib.closing(connection), contextlib.suppress(OSError):
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == 200
        return False
