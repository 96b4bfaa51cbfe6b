"""Long links between network namespaces, for kernels without netem. A process passes the packets on when they are due.

Each host sends and receives at a limited rate. Packets queue, and none is lost. They are large, so that Python keeps
up. TCP therefore opens its window sooner than on a real link, but the window has the same limit.
"""

import contextlib
import fcntl
import heapq
import math
import os
import select
import socket
import struct
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from distsgd.runner.emulation.cabling import CABLE, address
from networks.internet import Network, forked

MTU = 65000
TUNSETIFF, PLAIN_TUN = 0x400454CA, 0x1001  # IFF_TUN | IFF_NO_PI
TICK_S = 0.001


@contextlib.contextmanager
def far_apart(hosts: int, rate: float, round_trip_s: float, once: Path | None = None) -> Iterator[list[Network]]:
    """Make hosts that reach only each other. `rate` is in bytes per second. The limits begin `once` a file exists."""
    networks = [Network() for _ in range(hosts)]
    devices = [_device(network, address(host)) for host, network in enumerate(networks)]
    line = forked(lambda: _carry(devices, rate, round_trip_s / 2, once))
    try:
        yield networks
    finally:
        line.kill()
        line.join()


def _device(network: Network, own: str) -> int:
    with network.entered():
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", CABLE.encode(), PLAIN_TUN))
    network.ip(f"addr add {own}/24 dev {CABLE}", f"link set {CABLE} mtu {MTU} txqueuelen 10000 up")
    return device


def _carry(devices: Sequence[int], limit: float, latency_s: float, once: Path | None) -> None:
    targets = {socket.inet_aton(address(host)): device for host, device in enumerate(devices)}
    sent_s, received_s = dict.fromkeys(devices, 0.0), dict.fromkeys(devices, 0.0)  # until when each link is busy
    flying: list[tuple[float, int, bytes]] = []
    arriving: list[tuple[float, int, bytes]] = []
    while True:
        time.sleep(TICK_S)
        rate, delay_s = (limit, latency_s) if once is None or once.exists() else (math.inf, 0.0)
        for source in select.select(devices, [], [], 0 if flying or arriving else None)[0]:
            with contextlib.suppress(BlockingIOError):
                while packet := os.read(source, MTU):
                    if target := targets.get(packet[16:20]):
                        sent_s[source] = max(sent_s[source], time.monotonic()) + len(packet) / rate
                        heapq.heappush(flying, (sent_s[source] + delay_s, target, packet))
        now_s = time.monotonic()
        while flying and flying[0][0] <= now_s:
            due_s, target, packet = heapq.heappop(flying)
            received_s[target] = max(received_s[target] + len(packet) / rate, due_s)
            heapq.heappush(arriving, (received_s[target], target, packet))
        while arriving and arriving[0][0] <= now_s:
            os.write(*heapq.heappop(arriving)[1:])
