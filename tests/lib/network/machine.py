"""A network namespace that stands for a machine, for tests of a node's networking on a real kernel."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket

T = TypeVar("T")


class Machine:
    """A network namespace that stands for a whole node."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def run(self, do: Callable[[], T]) -> T:
        """Return `do()`, run by a thread in the machine's namespace."""
        return namespaces.create_and_run(self.path, do)

    def ip(self, *arguments: str, namespace: Path | None = None) -> str:
        """Return the output of `ip` in a namespace: the machine's unless another is given."""
        return self._output_of("ip", *arguments, namespace=namespace or self.path)

    def iptables(self, *arguments: str) -> str:
        return self._output_of("iptables", *arguments, namespace=self.path)

    def nft(self, *arguments: str) -> str:
        return self._output_of("nft", *arguments, namespace=self.path)

    def _output_of(self, *command: str, namespace: Path) -> str:
        entered = ["nsenter", f"--net={namespace}", *command]
        return subprocess.run(entered, capture_output=True, text=True, check=True).stdout

    def uplink_to(self, outside: Path, *, mtu: int = 1500) -> None:
        """Join the machine, as 10.9.0.1, to another one at 10.9.0.2 whose namespace is `outside`; packets pass."""
        namespaces.create_and_run(outside, lambda: None)
        self.ip("link", "add", "uplink", "mtu", str(mtu), "type", "veth", "peer", "name", "uplink2")
        self.ip("link", "set", "uplink2", "netns", str(outside))
        ends = (("uplink", "10.9.0.1/24", None), ("uplink2", "10.9.0.2/24", outside))
        for name, address, namespace in ends:
            self.ip("address", "add", address, "dev", name, namespace=namespace)
            self.ip("link", "set", name, "up", namespace=namespace)
        for name, _, namespace in ends:
            while "state UP" not in self.ip("link", "show", name, namespace=namespace):
                pass  # the kernel activates a link asynchronously, and drops packets until then


def await_carrier(rtnl: RtnetlinkSocket, link: str) -> None:
    """The kernel activates a link asynchronously, and drops packets until then."""
    deadline = time.monotonic() + 30
    while not rtnl.has_carrier(link):
        assert time.monotonic() < deadline, f"{link} got no carrier"
        time.sleep(0.001)


def await_local_address(namespace: Path, address: str) -> None:
    """Wait for a new IPv6 address. A connection that starts earlier misses the NAT rules, and so do its retries."""
    deadline = time.monotonic() + 30
    with namespaces.within(namespace, RtnetlinkSocket) as rtnl:
        while not rtnl.is_local_address(address):
            assert time.monotonic() < deadline, f"{address} did not become a local address in {namespace}"
            time.sleep(0.001)
