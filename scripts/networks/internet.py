"""A small internet of network namespaces, with no route out. It needs root, iproute2 and nftables.

Each machine has its own name, disk and process ids. Its programs are forks of this process, which must have no threads.
"""

import contextlib
import ctypes
import multiprocessing
import os
import platform
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from multiprocessing.process import BaseProcess
from pathlib import Path

from distsgd.runner.emulation import namespaces
from distsgd.runner.emulation.cabling import CABLE
from distsgd.runner.emulation.namespaces import NETWORK, OWN_NETWORK

MOUNTS, NAMES, PIDS = 0x20000, 0x4000000, 0x20000000  # CLONE_NEWNS, CLONE_NEWUTS and CLONE_NEWPID
EVERYWHERE, CENTRE = "10.0.0.0/16", "10.0.0.1"  # all addresses, and that of the router between all machines
FIREWALL = """table inet firewall {
    chain input {
        type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; %s
    }
}"""
NAT = """table ip nat {
    chain leaving { type nat hook postrouting priority 100; oifname eth0 masquerade random; }
    chain passing { type filter hook forward priority 0; iifname eth0 ct state new drop; }
}"""


def missing() -> str | None:
    """Return what this machine lacks."""
    if not (shutil.which("ip") and shutil.which("nft")):
        return "this needs iproute2 and nftables"
    if subprocess.run(["unshare", "--net", "--pid", "--fork", "--mount-proc", "true"], capture_output=True).returncode:
        return "this needs the right to make namespaces; run it as root"
    return None


def forked(function: Callable[[], object]) -> BaseProcess:
    """Start a process that is killed when this one ends."""

    def run() -> None:
        ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG
        function()

    process = multiprocessing.get_context("fork").Process(target=run)
    process.start()
    return process


class Network:
    """The network namespace of a machine or a router."""

    def __init__(self) -> None:
        with open(OWN_NETWORK, "rb") as before:  # noqa: PTH123
            namespaces.make(NETWORK)
            self.path = f"/proc/{os.getpid()}/fd/{os.open(OWN_NETWORK, os.O_RDONLY)}"
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
            namespaces.enter(before.fileno(), NETWORK)
        self.ip("link set lo up")

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        with open(OWN_NETWORK, "rb") as before:  # noqa: PTH123
            namespaces.enter(self.path, NETWORK)
            try:
                yield
            finally:
                namespaces.enter(before.fileno(), NETWORK)

    def ip(self, *commands: str) -> None:
        with self.entered():
            subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)

    def nft(self, rules: str) -> None:
        with self.entered():
            subprocess.run(["nft", "-f", "-"], input=rules + "\n", text=True, check=True)

    def plug_into(self, router: "Network", subnet: int) -> str:
        """Return the address that this gets."""
        port, gateway, own = f"port{subnet}", f"10.0.{subnet}.1", f"10.0.{subnet}.2"
        router.ip(f"link add {port} type veth peer {CABLE} netns {self.path}")
        router.ip(f"addr add {gateway}/24 dev {port}", f"link set {port} up")
        self.ip(f"addr add {own}/24 dev {CABLE}", f"link set {CABLE} up", f"route add {EVERYWHERE} via {gateway}")
        return own

    def cut(self) -> Callable[[], None]:
        """Drop all packets on the cable, and return the function that ends this."""
        self.nft(f"""table inet cut {{
            chain input {{ type filter hook input priority -1; iifname {CABLE} drop; }}
            chain output {{ type filter hook output priority -1; oifname {CABLE} drop; }}
        }}""")
        return lambda: self.nft("delete table inet cut")


class Machine:
    """Runs one program at a time. That sees its `disk` in place of the folder with the disks of all machines."""

    def __init__(self, disk: Path, network: Network, address: str) -> None:
        self.disk, self.network, self.address = disk, network, address
        self._process: BaseProcess | None = None
        disk.mkdir(parents=True)
        (disk / "output").touch()

    @property
    def output(self) -> str:
        """What all its programs have printed."""
        return (self.disk / "output").read_text()

    @property
    def exit_code(self) -> int | None:
        return self._process.exitcode if self._process else None

    def start(self, program: Callable[[], object]) -> None:
        """Kill all processes of this machine, and start a program."""

        def boot() -> None:
            os.setpgrp()
            namespaces.enter(self.network.path, NETWORK)
            namespaces.make(MOUNTS | NAMES | PIDS)
            (first := forked(lambda: self._run(program))).join()
            sys.exit(first.exitcode)

        self.kill()
        self._process = forked(boot)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.join()

    def freeze(self) -> Callable[[], None]:
        """Stop the program, and return the function that lets it go on."""
        assert self._process is not None
        group = int(self._process.pid or 0)
        os.killpg(group, signal.SIGSTOP)
        return lambda: os.killpg(group, signal.SIGCONT)

    def _run(self, program: Callable[[], object]) -> None:
        home = str(self.disk.parent)
        for arguments in (["--make-rprivate", "/"], ["-t", "proc", "proc", "/proc"], ["--bind", str(self.disk), home]):
            subprocess.run(["mount", *arguments], check=True)
        socket.sethostname(self.disk.name)
        vars(platform)["_uname_cache"] = None  # it has the old name
        os.chdir(home)
        os.environ["HOME"] = os.environ["TMPDIR"] = tempfile.tempdir = home
        for stream in (sys.stdout, sys.stderr):
            os.dup2(os.open("output", os.O_WRONLY | os.O_APPEND), stream.fileno())
        program()


class Internet(contextlib.ExitStack):
    """Inside `with`, this process is on the router in the centre. Machines can share files directly in `folder`."""

    def __init__(self) -> None:
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        self.machines: list[Machine] = []
        self.centre = Network()
        self.centre.ip(f"addr add {CENTRE}/32 dev lo")
        self.enter_context(self.centre.entered())

    def machine(self, name: str, open_ports: list[int] | None = None, is_behind_nat: bool = False) -> Machine:
        """Add a machine. Without `open_ports`, it has no firewall. All behind a NAT have the same private address."""
        network = Network()
        address = network.plug_into(self.centre, len(self.machines) + 1)
        if is_behind_nat:
            router, network = network, Network()
            router.nft(f"{NAT}\n{FIREWALL % ''}")
            address = network.plug_into(router, 255)
        if open_ports is not None:
            network.nft(FIREWALL % "".join(f"tcp dport {port} accept;" for port in open_ports))
        self.machines.append(machine := Machine(self.folder / "disks" / name, network, address))
        self.callback(machine.kill)
        return machine
