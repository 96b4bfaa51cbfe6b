"""A bucket of S3, Google Cloud Storage or Azure as a meeting place.

This needs                          S3                Google Cloud Storage            Azure
only one writer can create a key    If-None-Match: *  x-goog-if-generation-match: 0   If-None-Match: *
reads and listings see a write      at once           at once, unless public, cached  at once
16 MB per upload                    5 GB              5 TB                            5,000 MiB
one write per second to one key     no stated limit   1                               at least 500 requests
3 writes and 7 reads per second,    3,500 and 5,500   at first 1,000 and 5,000        20,000 requests per account
  per worker and relayed peer         per prefix

We checked Google's header only against obstore's requests, and quotations of Google's manual. The sources:
https://docs.aws.amazon.com/AmazonS3/latest/userguide/: Welcome.html, conditional-writes.html, upload-objects.html and
    optimizing-performance.html
https://cloud.google.com/storage/: docs/consistency and quotas
https://learn.microsoft.com/azure/storage/: blobs/concurrency-manage, blobs/scalability-targets and
    common/scalability-targets-standard-account
"""

import contextlib
import errno
import os
import re
import time
import uuid
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import cache
from typing import Any

from distsgd.core.meeting.bucket_errors import translated
from distsgd.core.meeting.bucket_relay import Relays
from distsgd.core.meeting.store import MOST_BYTES
from distsgd.core.network.streams import Stream
from distsgd.errors import ConfigError, RunFailedError, require

URL = re.compile(r"(s3|gs|az)://(\w[\w.-]*)((?:/(?!\.+(?:/|$))[\w.=+,-]+)*)/?", re.ASCII | re.IGNORECASE)
NAMES = "use only letters, digits and ._-=+, in the names"
ANSWER_S, UPLOAD_S = 10, 300  # the longest silence of the server. It is silent until an upload is complete
SHORT_BYTES = 1 << 16  # such an upload gets only ANSWER_S
CHUNK_BYTES = 1 << 14
LAST_SWEEP_S = 3.0  # after a training, messages that have lain still for so long are deleted
RETRIES, RETRY_S = 3, 0.2


class Bucket:
    """A `Store`. Credentials come from the environment. Errors name the `setting` that holds the URL."""

    poll_s, relays = 1.0, True

    def __init__(self, url: str, setting: str = "bucket") -> None:
        require(not {*"@?"} & {*url}, setting, ..., "a bucket's URL takes no keys or options", "export them instead")
        if not (match := URL.fullmatch(url.strip())):
            raise ConfigError(setting, url, "must be a string like s3://BUCKET/FOLDER, gs://... or az://...", NAMES)
        self._scheme, self._name, self._folder = match[1].lower(), match[2], match[3]
        try:
            with self._errors():
                self._quick, self._patient = self._client(ANSWER_S), self._client(UPLOAD_S)
        except ImportError:
            raise ConfigError(setting, url, "needs the extra `bucket`", "pip install obstore") from None
        except OSError as error:
            raise ConfigError(setting, url, str(error), "see docs/network.md for the variables to export") from None
        self._relays = Relays(self)

    def __str__(self) -> str:
        return f"{self._scheme}://{self._name}{self._folder}"

    def check(self) -> None:
        """Raise `PermissionError` unless this machine may write, read and delete, and `create` works."""
        self.create(key := f".check-{uuid.uuid4().hex}", b"first")
        try:
            if self.create(key, b"second"):
                raise PermissionError("its server ignores conditional writes; upgrade it, or meet at tcp://HOST:PORT")
        finally:
            self.delete(key)

    def get(self, key: str) -> bytes | None:
        try:
            return b"".join(self.chunks(key, MOST_BYTES))
        except FileNotFoundError:
            return None

    def chunks(self, key: str, most_bytes: int) -> Iterator[bytes]:
        with self._request():
            answer = self._quick.get(key)
            if (size := answer.meta["size"]) > most_bytes:
                raise OSError(errno.EFBIG, f"{key} has more than {most_bytes} bytes")
            yield from answer.stream(max(CHUNK_BYTES, size // 64))

    def put(self, key: str, value: bytes, mode: str = "overwrite") -> None:
        with self._request():
            (self._patient if len(value) > SHORT_BYTES else self._quick).put(key, value, mode=mode, use_multipart=False)

    def create(self, key: str, value: bytes) -> bool:
        """An error proves nothing: the answer may be lost, or two writes may have refused each other with 409."""
        for attempt in range(RETRIES + 1):
            try:
                self.put(key, value, "create")
                return True
            except OSError as error:
                if (found := self.get(key)) is not None:
                    return found == value
                if not isinstance(error, FileExistsError):
                    raise
            time.sleep(RETRY_S * attempt)
        raise OSError(errno.EBUSY, f"other writes to {key} are still under way")

    def delete(self, key: str) -> None:
        with contextlib.suppress(FileNotFoundError), self._request():
            self._quick.delete(key)

    def names(self, folder: str) -> list[str]:
        with self._request():
            found = self._quick.list_with_delimiter(folder or None)
        paths = {*found["common_prefixes"], *(each["path"] for each in found["objects"])} - {folder}
        return sorted(name for path in paths if not (name := path.rpartition("/")[2]).startswith("."))

    def sizes(self, folder: str) -> dict[str, int]:
        with self._request():
            return {each["path"]: each["size"] for each in self._quick.list(folder).collect()}

    def relay(self, own: str, other: str, is_wanted: Callable[[], bool]) -> Stream | None:
        return self._relays.open(own, other, is_wanted)

    def sweep(self) -> None:
        """Delete the messages of dead workers, after a training."""
        self._relays.sweep(LAST_SWEEP_S)

    def close(self) -> None:
        self._relays.close()

    def _client(self, silence_s: int) -> Any:
        from obstore import store

        kinds: dict[str, Any] = {"s3": store.S3Store, "gs": store.GCSStore, "az": store.AzureStore}
        backoff = {"init_backoff": timedelta(seconds=RETRY_S), "max_backoff": timedelta(seconds=1), "base": 2}
        return kinds[self._scheme](
            self._name,
            prefix=self._folder[1:] or None,
            config={"disable_bulk_delete": True} if self._scheme == "s3" else None,  # not every server has it
            client_options={"allow_http": True, "read_timeout": f"{silence_s}s", "timeout": "1h"},
            retry_config={"max_retries": RETRIES, "retry_timeout": timedelta(seconds=ANSWER_S / 2), "backoff": backoff},
        )

    def _request(self) -> contextlib.AbstractContextManager[None]:
        if _first_user() != os.getpid():  # it would wait forever for obstore's threads
            raise RunFailedError(f"{self} cannot be used in a fork of a process that has used a bucket; spawn it")
        return self._errors()

    @contextlib.contextmanager
    def _errors(self) -> Iterator[None]:
        from obstore.exceptions import BaseError

        try:
            yield
        except (BaseError, FileNotFoundError, ValueError) as error:
            raise translated(error, self._scheme) from None


@cache
def _first_user() -> int:
    return os.getpid()
