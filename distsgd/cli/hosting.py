"""Finds the server of a tcp:// place, or runs it if its address is this machine's.

A machine in a cloud or behind a router does not know its public address. So every machine listens until it finds the
server. If another one calls first, the address must be its own.
"""

import contextlib
import socket
from pathlib import Path

from distsgd.cli.terminal import say
from distsgd.core.environment import env
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.server import Server
from distsgd.core.network.sockets import Address
from distsgd.core.network.streams import ProtocolError, reason
from distsgd.core.network.tls import SecretError
from distsgd.errors import ConfigError

RETRY_S, QUIET_S, REPEAT_S = 0.5, 2.0, 60.0


def find_server(client: Client, folder: Path, timeout_s: float) -> Server | None:
    """Return once the place answers. Return the server if it is this process's, which keeps its values in `folder`."""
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
            if server is None and (server := _listen(client.address, folder)):
                unless_ours.callback(server.close)
            if server is not None and (server.was_reached or _is_own(client.address.host)):
                unless_ours.pop_all()
                client.is_here = True
                say(f"this machine runs the meeting place {client}, and listens on port {server.port}")
                return server
            advice = f"start distsgd join on {client.address.host} too, and open its port {client.address.port}"
            if env.now() - begun_s > timeout_s:
                raise ConfigError("PLACE", client, f"has not answered for {timeout_s:g} s ({problem})", advice)
            if env.now() > say_at_s:
                say_at_s = env.now() + REPEAT_S
                say(f"waits for the meeting place {client} ({problem}); {advice}")
            env.sleep(RETRY_S)


def _listen(address: Address, folder: Path) -> Server | None:
    """Return None if the port is taken, as by a tunnel or by another launcher that has just started."""
    with contextlib.suppress(OSError):
        return Server(address if address.is_loopback else address._replace(host=""), folder)
    return None


def _is_own(host: str) -> bool:
    with contextlib.suppress(OSError):
        for family, *_, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with contextlib.suppress(OSError), socket.socket(family) as probe:
                probe.bind(address)
                return True
    return False
