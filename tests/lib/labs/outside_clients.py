"""A client with a public address and one with a private address. Both exist only in a sealed lab's switch."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.topology import GATEWAY

PUBLIC, PRIVATE = "203.0.113.9", "192.168.77.9"
EVERYONE, INSIDERS = {PUBLIC, PRIVATE}, {PRIVATE}


@contextmanager
def outside_clients(lab: Lab) -> Iterator[None]:
    def change(verb: str) -> None:
        for address in EVERYONE:
            lab.switch.ip("address", verb, f"{address}/32", "dev", "lo")
            for host in lab.hosts.values():
                host.run("ip", "route", verb, address, "via", GATEWAY)

    change("add")
    try:
        yield
    finally:
        change("delete")


def admitted(lab: Lab, host: str, port: int) -> set[str]:
    """Return the clients that get an HTTP response from a host's port."""
    curl = ("curl", "-fs", "--max-time", "2", "--noproxy", "*", f"http://{lab.host(host).address}:{port}/")
    commands = {source: lab.switch.command(*curl, "--interface", source) for source in EVERYONE}
    return {
        source for source, words in commands.items() if subprocess.run(words, capture_output=True, check=False).stdout
    }
