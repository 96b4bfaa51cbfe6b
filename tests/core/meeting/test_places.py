"""A folder and a server keep the same promises, and strangers stay out."""

import contextlib
import errno
import os
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import pytest
from networks.reserved_port import reserved_port
from refusals import refused

from distsgd.core.elastic import timing
from distsgd.core.elastic.rendezvous import Rendezvous, View
from distsgd.core.meeting import blobs, places
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.folder import Folder
from distsgd.core.meeting.server import Server
from distsgd.core.network import sockets
from distsgd.core.network.sockets import Address
from distsgd.core.network.tls import SecretError, Security


@pytest.fixture(autouse=True)
def _secret(monkeypatch):
    monkeypatch.setenv("DISTSGD_SECRET", "the secret of these tests")


@pytest.fixture
def client(tmp_path):
    with (
        contextlib.closing(Server(Address("127.0.0.1", 0), tmp_path / "served")) as server,
        contextlib.closing(Client(Address("127.0.0.1", server.port))) as client,
    ):
        yield client


@pytest.fixture(params=["folder", "no hard links", "server"])
def store(request, tmp_path, monkeypatch):
    if request.param == "no hard links":
        monkeypatch.setattr(os, "link", mock.Mock(side_effect=OSError(errno.EOPNOTSUPP, "not supported")))
    return request.getfixturevalue("client") if request.param == "server" else Folder(tmp_path)


def test_values_come_back(store):
    assert (store.get("a/b"), store.names("a")) == (None, [])
    for value in (b"", os.urandom(1 << 20)):
        store.put("a/b", value)
        assert (store.get("a/b"), store.names("a"), store.names("")) == (value, ["b"], ["a"])
    for _ in range(2):
        store.delete("a/b")
        assert store.get("a/b") is None


def test_only_one_creates_a_key_and_may_repeat_that(store):
    with ThreadPoolExecutor(8) as pool:
        has_won = [*pool.map(store.create, ["key"] * 8, (bytes([each]) for each in range(8)))]
    assert has_won == [each == store.get("key")[0] for each in range(8)]
    assert store.create("key", store.get("key"))


def test_a_new_blob_leaves_nothing_of_the_old(store):
    for count in (9, 2):
        blobs.write_blob(store, "blob", parts := [os.urandom(5) for _ in range(count)])
        assert [*blobs.read_blob(store, "blob")] == parts
        assert len(store.names("blob.parts")) == count


def test_others_cannot_read_the_names_of_workers(tmp_path):
    (board := Rendezvous(tmp_path)).announce(0, name="a")
    board.propose(View(0, {0: "a"}))
    assert [file.stat().st_mode & 0o007 for file in board.path.iterdir()] == [0, 0]


def test_a_view_that_a_power_failure_has_emptied_changes_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(timing, "HALF_WRITTEN_S", 0.01)
    (board := Rendezvous(tmp_path)).propose(View(0, {0: "a"}))
    (board.path / "view-00000001.json").touch()
    assert board.newest() == View(1, {0: "a"})


@pytest.mark.parametrize("key", ["../outside", "a/../../outside", "{}/outside"])
def test_a_key_stays_inside_the_servers_folder(client, key, tmp_path):
    with pytest.raises(OSError, match="not a valid key"):
        client.put(key.format(tmp_path), b"")
    assert not (tmp_path / "outside").exists()


@pytest.mark.parametrize(("secret", "words"), [("another secret of some length", "differs"), ("", "not here")])
def test_a_wrong_secret_is_refused_and_disturbs_nobody(client, monkeypatch, secret, words):
    client.put("key", b"value")
    monkeypatch.setenv("DISTSGD_SECRET", secret)
    with refused("elastic", mentions=["DISTSGD_SECRET", words]):
        places.reach(Client(client.address), "elastic", 60, may_host=True)
    assert client.get("key") == b"value"


def test_a_client_without_the_key_is_refused_even_if_it_trusts_anybody(client):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    security = Security()
    security._contexts = context, context
    with sockets.connect(client.address) as connection, pytest.raises(SecretError):
        security.open(connection, is_server=False)


def test_an_earlier_release_is_turned_away_at_the_greeting():
    own, other = socket.socketpair()
    with own, other:
        other.sendall(b"distsgd1+")
        with pytest.raises(ConnectionError, match="another version of distsgd"):
            Security().open(own, is_server=False)


def test_idle_and_foreign_connections_keep_nobody_out(client, monkeypatch):
    monkeypatch.setattr(sockets, "MOST_STRANGERS", 3)
    with contextlib.ExitStack() as stack:
        for text in [b"", b"GET / HTTP/1.1\r\n\r\n", b"distsgd2+no TLS follows"] * 3:
            stack.enter_context(sockets.connect(client.address)).sendall(text)
        assert client.create("key", b"")


def test_a_request_that_is_too_long_ends_its_connection(client):
    with sockets.connect(client.address) as connection:
        Security().open(connection, is_server=False).sendall(b"\xff" * 4)
        assert connection.recv(1) == b""


@pytest.mark.parametrize(
    "place",
    ["tcp://host", "tcp://:1", "tcp://host:70000", "tcp://[fe80::1]:1", "ftp://a:1", "a:29500", Path("tcp://host:1")],
)
def test_wrong_places(place):
    with refused("elastic"):
        places.store_at(place, "elastic")


def test_an_address_needs_a_secret(monkeypatch):
    monkeypatch.delenv("DISTSGD_SECRET")
    with refused("elastic", mentions="DISTSGD_SECRET"):
        places.store_at("tcp://127.0.0.1:1", "elastic")


@pytest.mark.slow
def test_rank_0_uses_the_server_of_the_command(tmp_path):
    address = f"127.0.0.1:{reserved_port()}"
    command = [sys.executable, "-m", "distsgd.runner.experiments", "serve", address, "--folder", tmp_path]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server, contextlib.ExitStack() as stack:
        stack.callback(server.terminate)
        assert f"tcp://{address}" in server.stdout.readline()
        store = stack.enter_context(contextlib.closing(places.store_at(f"tcp://{address}/mine", "elastic")))
        places.reach(store, "elastic", 60, may_host=True)
        store.put("key", b"value")
    assert (server.returncode, (tmp_path / "mine/key").read_bytes()) == (0, b"value")
