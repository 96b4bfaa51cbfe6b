"""Finds the server of a tcp:// place, or runs it if its address is this machine's.

A machine in a cloud or behind a router does not know its public address. So every machine listens until it finds the
server. If another one calls first, the address must be its own.
"""

import contextlib
import re
import socket
from collections.abc import Callable
from pathlib import Path

import psutil

from distsgd.cli.hosted_folder import HostedFolder
from distsgd.cli.terminal import say
from distsgd.core.elastic.seats import BEAT_S
from distsgd.core.environment import env
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.server import Server
from distsgd.core.meeting.store import Store
from distsgd.core.network.sockets import Address
from distsgd.core.network.streams import ProtocolError, reason
from distsgd.core.network.tls import SecretError
from distsgd.errors import ConfigError, require

RETRY_S, QUIET_S, REPEAT_S = 0.5, 2.0, 60.0
MAY_FORWARD = re.compile(r"ssh|socat|proxy|tunnel|forward|kubectl|tailscale|cloudflared|frp|distsgd(\.cli)? ")


def find_server(client: Client, folder: Path, timeout_s: float, is_host: bool = False) -> Server | None:
    """Return once the place answers. Return the server if it is this process's, which keeps its values in `folder`.

    A machine that `is_host` takes the address for its own unless a server answers there, and waits for no call.
    """
    server, begun_s = None, env.now()
    say_at_s = begun_s + QUIET_S
    with contextlib.ExitStack() as unless_ours:
        while True:
            try:
                identity = client.identity()
                if server is None or identity != server.identity:
                    return None
            except SecretError as error:
                raise ConfigError("PLACE", client, reason(error), "export the same secret on all machines") from None
            except ProtocolError as error:
                raise ConfigError("PLACE", client, reason(error), "check the address, or choose another port") from None
            except OSError as error:
                problem = reason(error)
                is_silent = isinstance(error, TimeoutError)
            if server is None and (server := _listen(client.address, folder)):
                unless_ours.callback(server.close)
            if server is not None and (is_host or server.was_reached or _is_own(client.address.host)):
                unless_ours.pop_all()
                client.is_here = True
                say(f"this machine runs the meeting place {client}, and listens on port {server.port}")
                return server
            advice = f"start distsgd join on {client.address.host} too, and open its port {client.address.port}"
            if server is None and _is_own(client.address.host):
                problem = _taken_port(client, is_silent)
                advice = "unless that is a tunnel to the meeting place, choose another port"
            if env.now() - begun_s > timeout_s:
                raise ConfigError("PLACE", client, f"has not answered for {timeout_s:g} s ({problem})", advice)
            if env.now() > say_at_s:
                say_at_s = env.now() + REPEAT_S
                say(f"waits for the meeting place {client} ({problem}); {advice}")
            env.sleep(RETRY_S)


def serve_the_others(server: Server, store: Store, is_wanted: Callable[[], bool], at_least_s: float = 0.0) -> None:
    """Return once no run needs the server for its relay or its final model. Wait `at_least_s` for a first machine."""
    values = server.values
    assert isinstance(values, HostedFolder)
    begun_s = env.now()
    has_said = False
    while is_wanted() and (values.is_needed or env.now() - begun_s < at_least_s):
        at_least_s *= not values.is_needed
        if not has_said and env.now() - begun_s > 3 * BEAT_S:
            has_said = True
            say("this machine still runs the meeting place, while others may need it. Ctrl-C stops it")
        env.sleep(BEAT_S / 4)
    store.close()
    server.linger("", 2 * BEAT_S, most_s=5 * BEAT_S)  # so that `distsgd stop` and `status` see the end


def _taken_port(client: Client, is_silent: bool) -> str:
    """Say who has the port. Refuse a program that neither answers nor hangs up, unless it may be a tunnel."""
    port = client.address.port
    with contextlib.suppress(psutil.Error):
        for each in psutil.net_connections("tcp"):
            if each.status == psutil.CONN_LISTEN and each.laddr and each.laddr.port == port and each.pid:
                owner = psutil.Process(each.pid)
                problem = f"port {port} is in use by another program, {owner.name()} (process {each.pid})"
                may_answer = not is_silent or MAY_FORWARD.search(" ".join(owner.cmdline()))
                require(may_answer, "PLACE", client, problem, "choose another port")
                return problem
    return f"this machine cannot listen on port {port}, maybe because another program has it"


def _listen(address: Address, folder: Path) -> Server | None:
    """Return None if the port is taken, as by a tunnel or by another launcher that has just started."""
    with contextlib.suppress(OSError):
        return Server(address if address.is_loopback else address._replace(host=""), HostedFolder(folder))
    return None


def _is_own(host: str) -> bool:
    with contextlib.suppress(OSError):
        for family, *_, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with contextlib.suppress(OSError), socket.socket(family) as probe:
                probe.bind(address)
                return True
    return False
