"""A script that fails if this machine cannot create hosts, and prints `netem` if it can also delay packets."""

from contextlib import suppress

from distsgd.runner.cluster.links import Link
from distsgd.runner.emulation import cabling, namespaces


def main() -> None:
    namespaces.enter_own_network()
    cabling.Cabling(2, Link(0.0, 1e8), {(0, 1): Link(0.0, 1e7)})
    with suppress(Exception):  # the kernel has no netem
        cabling.Cabling(1, Link(1e-2, 1e8), {}, switch="slow")
        print("netem")


if __name__ == "__main__":
    main()
