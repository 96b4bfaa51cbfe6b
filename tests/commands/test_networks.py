"""Two machines connect despite unusual names and addresses. Each is a network namespace with its own hosts file."""

import functools
import subprocess
from pathlib import Path

import pytest
from commandline import BIN, PATIENCE_S, SMALL, content, environment, the_run

PRIVATE = ("unshare", "--user", "--map-root-user", "--net", "--mount")
TWO_MACHINES = """
set -e
mount -t tmpfs tmpfs /run
mkdir /run/netns
ip netns add a
ip netns add b
ip link add eth0 netns a type veth peer name eth0 netns b
for host in a b; do
    ip -n $host link set lo up
    ip -n $host link set eth0 up
done
"""
IPV4 = "ip -n a addr add 10.1.2.1/24 dev eth0; ip -n b addr add 10.1.2.2/24 dev eth0"
IPV6 = """
ip -n a addr add fd00::1/64 dev eth0 nodad; ip -n b addr add fd00::2/64 dev eth0 nodad
ip -n a addr del 127.0.0.1/8 dev lo; ip -n b addr del 127.0.0.1/8 dev lo
"""
TYPED = """
ip netns exec {host} unshare --mount sh -c 'mount --bind hosts-{host} /etc/hosts; exec "$@"' - "$@" \
    launcher.node_rank={rank} > {host}.txt 2>&1 &
{host}=$!
"""
JOIN = "wait $a && wait $b"


@functools.cache
def why_not() -> str | None:
    """Return why this machine cannot create network namespaces, or None if it can."""
    done = subprocess.run([*PRIVATE, "sh", "-c", TWO_MACHINES], capture_output=True, text=True)
    return done.stderr.strip() if done.returncode else None


@pytest.mark.slow
@pytest.mark.multiproc
@pytest.mark.parametrize(
    ("addresses", "first", "hosts"),
    [
        pytest.param(IPV4, "node-a", ("127.0.1.1 node-a", "10.1.2.1 node-a"), id="own name is 127.0.1.1"),
        pytest.param(IPV6, "node-a", ("::1 localhost\nfd00::1 node-a",) * 2, id="IPv6 alone", marks=pytest.mark.slow),
        pytest.param(IPV6, "fd00::1", ("::1 localhost",) * 2, id="IPv6 alone, by address", marks=pytest.mark.slow),
    ],
)
def test_two_machines_meet(addresses: str, first: str, hosts: tuple[str, str], tmp_path: Path) -> None:
    if why_not():
        pytest.skip(f"no private networks here: {why_not()}")
    for host, lines in zip("ab", hosts, strict=True):
        (tmp_path / f"hosts-{host}").write_text(f"{lines}\n")
    script = [TWO_MACHINES, addresses, TYPED.format(host="a", rank=0), TYPED.format(host="b", rank=1), JOIN]
    run = (*SMALL, "nodes=2")
    typed = [
        str(BIN / "run-experiment"),
        *run,
        "launcher=local",
        "launcher.open=true",
        f"launcher.rendezvous={first}:29555",
    ]
    done = subprocess.run(
        [*PRIVATE, "sh", "-c", "\n".join(script), "-", *typed], cwd=tmp_path, env=environment(), timeout=PATIENCE_S
    )
    output = [(tmp_path / f"{host}.txt").read_text() for host in "ab"]
    assert done.returncode == 0, output
    assert content(the_run(tmp_path) / "summary.json")["workers"] == 2
