"""Ports for gloo, NCCL and torch's store. These take any free port, and hang for minutes behind a firewall."""

import contextlib
import os
import socket
from collections.abc import Iterator

from distsgd.core.network.sockets import Address, Listener, connect
from distsgd.core.network.streams import in_background, read
from distsgd.core.real import interfaces
from distsgd.runner.runs.files import Row

ANSWER_S = 4.0


class PortTest:
    """Listens on a free port as gloo would, and tries those of the other machines. `host` is node 0's address."""

    def __init__(self, ticket: str, host: Address, node: int) -> None:
        self._ticket, self._tried = ticket, set[str]()
        self.reaches: dict[str, bool] = {}  # by ticket
        self._listener = Listener(Address(host.host if host.is_loopback else "", 0), self._answer)
        self._listener.start()
        hosts = {host.host} if node == 0 else set()  # torch's store is there
        with contextlib.suppress(OSError):
            own = interfaces.route(*host)[0]
            if not (host.is_loopback or (node == 0 and interfaces.is_loopback(own))):
                chosen = os.environ.get("GLOO_SOCKET_IFNAME", "").split(",")[0]
                hosts.add(next((each for each, name in interfaces.addresses().items() if name == chosen), own))
        self.announced: Row = {"hosts": sorted(hosts or {host.host}), "port": self._listener.port}

    def begin(self, ticket: str, announced: Row) -> None:
        if ticket not in self._tried:
            self._tried.add(ticket)
            in_background(self._try, ticket, announced)

    def close(self) -> None:
        self._listener.close()

    def _answer(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):
            connection.sendall(self._ticket.encode())

    def _try(self, ticket: str, announced: Row) -> None:
        def answers(host: str) -> bool:
            with contextlib.suppress(OSError), connect(Address(host, announced["port"]), ANSWER_S) as connection:
                return read(connection, len(ticket)) == ticket.encode()
            return False

        self.reaches[ticket] = all(map(answers, announced["hosts"]))


@contextlib.contextmanager
def torch_store(*, is_private: bool) -> Iterator[Address]:
    """Keep a store on a free port, for elastic launch to use. Left to itself, torch listens on all addresses."""
    from torch.distributed import TCPStore  # type: ignore[attr-defined]

    host = "127.0.0.1" if "127.0.0.1" in interfaces.addresses() else "::1"
    port, descriptor = 0, None
    if is_private:
        listener = socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        port, descriptor = listener.getsockname()[1], listener.detach()
    store = TCPStore(host, port, is_master=True, wait_for_workers=False, multi_tenant=True, master_listen_fd=descriptor)
    try:
        yield Address(host, store.port)
    finally:
        del store
