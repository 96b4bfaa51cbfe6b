"""A bucket as a store and as a relay, against a real S3 server."""

import contextlib
import itertools
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from buckets import *  # noqa: F403
from refusals import refused

from distsgd.core.meeting import blobs, bucket_relay, bucket_stream, places
from distsgd.core.meeting.bucket import Bucket
from distsgd.core.meeting.bucket_errors import translated
from distsgd.core.meeting.bucket_stream import LANES, LARGEST, SMALLEST, BucketStream
from distsgd.core.network.streams import ProtocolError, in_background, read
from distsgd.errors import RunFailedError


@pytest.fixture
def bucket(proxy, url, monkeypatch):
    monkeypatch.setattr("distsgd.core.meeting.bucket.RETRY_S", 0.01)
    for module, name in [(bucket_stream, "RETRY_S"), (bucket_stream, "IDLE_POLL_S"), (bucket_relay, "IDLE_POLL_S")]:
        monkeypatch.setattr(module, name, 0.02)
    with contextlib.closing(places.store_at(url, "elastic")) as bucket:
        yield bucket


def reach(url):
    places.reach(places.store_at(url, "elastic"), "elastic", 0, may_host=False)


def pair(bucket):
    with ThreadPoolExecutor() as pool:
        streams = [*pool.map(lambda names: bucket.relay(*names, lambda: True), ["ab", "ba"])]
    for each in streams:
        each.settimeout(60)
    return streams


def until(holds):
    deadline_s = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline_s
        time.sleep(0.02)


def test_values_come_back(bucket, url, monkeypatch):
    reach(url)
    assert (bucket.get("a/b"), bucket.names("a"), bucket.sizes("")) == (None, [], {})
    for value in (b"", os.urandom(1 << 20)):
        bucket.put("a/b", value)
        assert (bucket.get("a/b"), bucket.names("a"), bucket.names("")) == (value, ["b"], ["a"])
    monkeypatch.setattr("distsgd.core.meeting.bucket.MOST_BYTES", 99)
    with pytest.raises(OSError, match="more than 99 bytes"):
        bucket.get("a/b")
    for _ in range(2):
        bucket.delete("a/b")
        assert bucket.get("a/b") is None


def test_only_one_creates_a_key(bucket):
    with ThreadPoolExecutor(8) as pool:
        has_won = [*pool.map(bucket.create, ["key"] * 8, (bytes([each]) for each in range(8)))]
    assert has_won == [bucket.get("key") == bytes([each]) for each in range(8)]
    assert any(has_won)


@pytest.mark.parametrize(("is_stored", "status"), [(True, None), (True, 500), (False, 409), (False, 429)])
def test_create_survives_a_lost_answer_and_a_conflict(bucket, proxy, is_stored, status):
    def answer(request):
        if proxy.counts.total() > 1:
            return request.forward()
        if is_stored:
            request.forward()
        return status and (status, {}, b"")

    proxy.answer = answer
    assert (bucket.create("key", b"a"), bucket.create("key", b"b"), bucket.get("key")) == (True, False, b"a")


def test_a_blob_that_does_not_fit_leaves_only_the_old_one(bucket, proxy):
    blobs.write_blob(bucket, "key", [b"old"])
    before = bucket.sizes("")
    proxy.answer = lambda request: (507, {}, b"") if request.body == b"c" else request.forward()
    with pytest.raises(OSError, match=r"^its server answers 507 Insufficient Storage$"):
        blobs.write_blob(bucket, "key", [b"a", b"b", b"c"])
    assert bucket.sizes("") == before


def test_what_cannot_work_is_refused_in_words(proxy, url, monkeypatch):
    for wrong in ("s3://", "s3://a/../b", "s3://a//b", "s3://key:password@a"):
        with pytest.raises(ValueError, match=r"^elastic(?!.*password)"):
            places.store_at(wrong, "elastic")
    with refused("elastic", mentions="does not exist"):
        reach("s3://missing/run")
    proxy.answer = lambda request: (200, {"ETag": "1"}, b"") if request.command == "PUT" else request.forward()
    with refused("elastic", mentions="ignores conditional writes"):
        reach(url)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with refused("elastic", mentions="check AWS_ACCESS_KEY_ID"):
        reach(url)
    monkeypatch.setattr("distsgd.core.meeting.bucket._first_user", os.getppid)
    with pytest.raises(RunFailedError, match="fork"):
        reach(url)
    monkeypatch.setitem(sys.modules, "obstore", None)
    with refused("elastic", mentions="pip install"):
        reach(url)


@pytest.mark.parametrize(
    ("scheme", "path"), [("s3", "latest/api/token"), ("gs", "computeMetadata/v1"), ("az", "identity/oauth2/token")]
)
def test_a_failed_search_for_credentials_says_what_to_export(scheme, path):
    error = translated(Exception(f"Error performing GET http://HOST/{path} in 5s - HTTP error"), scheme)
    assert isinstance(error, PermissionError)
    assert "no credentials; export" in str(error)


@pytest.mark.parametrize(("scheme", "condition"), [("gs", "x-goog-if-generation-match: 0"), ("az", "if-none-match: *")])
def test_other_clouds_get_their_condition_and_errors_hold_no_token(proxy, scheme, condition, monkeypatch, tmp_path):
    variables = {"GOOGLE_BASE_URL": proxy.url, "GOOGLE_BEARER_TOKEN": "TOKEN", "HOME": str(tmp_path)}
    variables |= dict.fromkeys(["GCE_METADATA_HOST", "GCE_METADATA_IP"], proxy.url.removeprefix("http://"))
    variables |= dict.fromkeys(["AZURE_STORAGE_ENDPOINT", "AZURE_MSI_ENDPOINT"], proxy.url)
    for name, value in (variables | {"AZURE_STORAGE_ACCOUNT_NAME": "me", "AZURE_STORAGE_SAS_KEY": "sig=TOKEN"}).items():
        monkeypatch.setenv(name, value)
    bucket = Bucket(f"{scheme}://name/run")
    proxy.answer = lambda request: (
        (200, {"ETag": "1"}, b"") if condition in str(request.headers) else (403, {}, b"TOKEN")
    )
    assert bucket.create("key", b"a")
    with pytest.raises(PermissionError, match=r"^(?!.*TOKEN)its server answers 403.*$"):
        bucket.get("key")


def test_bytes_and_then_the_close_arrive_despite_faults_and_leave_nothing(bucket, proxy, monkeypatch):
    def answer(request):
        turn = next(turns) % 7
        status, headers, body = request.forward() if turn else (503, {}, b"")
        return None if turn == 2 else (status, headers, body[: len(body) // 2] if turn in (4, 5) else body)

    monkeypatch.setattr("distsgd.core.meeting.bucket.RETRIES", 0)  # so that the stream meets each fault
    bucket, turns, healthy = Bucket(str(bucket)), itertools.count(), proxy.answer
    for order in (1, -1):  # the same names again
        (a, b), there, back = pair(bucket)[::order], os.urandom(3 << 20), os.urandom(1 << 20)
        proxy.answer = answer
        in_background(b.sendall, back)
        a.sendall(there)
        assert read(a, len(back)) == back
        a.close()
        assert read(b, len(there)) == there
        proxy.answer = healthy
        assert b.recv_into(bytearray(1)) == 0
        with pytest.raises(BrokenPipeError):
            b.sendall(b".")
        b.close()
        until(lambda: not bucket.sizes(""))
    bucket.close()


def test_a_pair_forms_after_one_side_has_given_up(bucket, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(bucket_stream, "LINGER_S", 0.1)
        assert bucket.relay("a", "b", lambda: False) is bucket.relay("b", "a", lambda: False) is None
        until(lambda: not any(each.cleaner.is_alive() for each in bucket._relays._streams))
    assert not bucket.sizes("")
    a, b = pair(bucket)
    a.sendall(b"x")
    assert read(b, 1) == b"x"


def test_a_stalled_upload_holds_the_sender_back_and_slow_objects_stay_small(bucket, proxy, monkeypatch):
    def answer(request):
        sizes.append(len(request.body))
        is_free.wait(60)
        return request.forward()

    monkeypatch.setattr(bucket_stream, "OBJECT_S", 1e-6)
    (a, b), sizes, is_free = pair(bucket), [], threading.Event()
    proxy.answer = answer
    a.sendall(bytes((LANES + 1) * SMALLEST))
    a.settimeout(0.05)
    with pytest.raises(TimeoutError):
        a.sendall(b".")
    is_free.set()
    a.settimeout(60)
    a.sendall(bytes(9 * SMALLEST))
    assert not any(read(b, (LANES + 10) * SMALLEST))
    assert max(sizes) == SMALLEST


def test_an_object_that_is_too_long_ends_the_stream(bucket, monkeypatch):
    monkeypatch.setattr(bucket_stream, "LINGER_S", 0.1)
    bucket.put("folder/b-0", bytes(LARGEST + 1))
    with pytest.raises(ProtocolError, match="more than"):
        read(stream := BucketStream(bucket, "folder", is_first=True), 1)
    stream.cleaner.join()


def test_only_the_messages_of_dead_pairs_are_swept(bucket):
    dead, living = f"relay/{'0' * 32}", f"relay/{'1' * 32}"
    for key in (f"{dead}/a-7", "relay/x.y/offer", f"{living}/a-7", "relay/notes.txt"):
        bucket.put(key, b".")
    bucket._relays.sweep(0)
    bucket.put(f"{living}/a-8", b".")
    bucket._relays.sweep(0)
    assert [*bucket.sizes("")] == [f"{living}/a-7", f"{living}/a-8", "relay/notes.txt"]
