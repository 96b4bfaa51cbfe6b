"""Fixtures for tests against a real S3 server."""

import os
import uuid

import pytest
from s3_proxy import proxy_before
from s3_server import S3Server

__all__ = ["proxy", "server", "url"]


@pytest.fixture(scope="module")
def server(minio, tmp_path_factory):
    with S3Server(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture
def url(server, monkeypatch):
    """An empty folder of the bucket. The environment leads to this server and to no other."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "AZURE_", "GOOGLE_"))]:
        monkeypatch.delenv(name)
    for name, value in server.environment.items():
        monkeypatch.setenv(name, value)
    return f"{server.url}/{uuid.uuid4().hex}"


@pytest.fixture
def proxy(server, url, monkeypatch):
    with proxy_before(server) as proxy:
        for name, value in proxy.environment.items():
            monkeypatch.setenv(name, value)
        yield proxy
