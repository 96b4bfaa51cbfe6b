"""Prints the line with which other machines join a run of `distsgd start`.

The command and the method's settings, which may name code, travel only in this line, where the user sees them.
"""

import ipaddress
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path

from distsgd.cli import addresses
from distsgd.cli.started_runs import StartedRun
from distsgd.cli.terminal import say
from distsgd.core.network import tls
from distsgd.core.network.sockets import Address

SHOWN_HOSTS = 3
ENCLOSED = {
    addresses.WSL: (
        "WSL 2 hides {host} from OTHER COMPUTERS, also in this network. Set networkingMode=mirrored in .wslconfig; "
        "or forward the port with netsh interface portproxy, and replace {host} with the address of Windows"
    ),
    addresses.CONTAINER: (
        "This is a container, so {host} may be hidden from OTHER COMPUTERS, also in this network. Then start it with "
        "--network host; or forward the port with -p {port}:{port}, and replace {host} with the address of its host"
    ),
}


def show(run: StartedRun, flags: Sequence[str], file: Path) -> None:
    """Show the secret only on a terminal, because others may read a log. It is also in the `file`."""
    line = f"{shlex.join(['distsgd', 'join', run.place, *flags])} -- {run.command}"
    if sys.stderr.isatty():
        line = f"{tls.VARIABLE}={shlex.quote(run.secret)} {line}"
        say("to add a machine at any time, type this there, in a folder with the script and its data:")
    else:
        say(f"the secret is kept out of logs. `grep -m1 '\"secret\":' {shlex.quote(str(file.absolute()))}` shows it")
        say(f"to add a machine at any time, export that secret as {tls.VARIABLE} there, and type:")
    print(f"\n    {line}\n", file=sys.stderr, flush=True)  # `say` would change a word that has several lines


def how_to_reach(address: Address) -> str:
    """Say what the other machines need in order to reach an address that `addresses.py` has chosen."""
    if address.is_loopback:
        return "this machine has NO NETWORK, so no other can join. Once it has one, stop and repeat this command"
    text = f"port {address.port} must be open to the other machines"
    if enclosure := addresses.enclosure(address.host):
        text += f". {ENCLOSED[enclosure].format(host=address.host, port=address.port)}"
    elif not ipaddress.ip_address(address.host).is_global:
        text += f". Outside this network, replace {address.host} with a public address, a VPN's or a tunnel's"
    others = [host for host in addresses.own_hosts() if host != address.host][:SHOWN_HOSTS]
    return text + f". This machine is also {', '.join(others)}" * bool(others)
