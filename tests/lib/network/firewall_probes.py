"""Probes for firewall tests. They report what arrives in a namespace, so a leak in one direction is found too."""

import socket
import struct
import subprocess
from contextlib import ExitStack
from pathlib import Path

from lib.network.mesh_machines import ANSWER_SECONDS, socket_in

from pyswarm.worker.kernel import namespaces

NO_REPLY_SECONDS = 0.05
"""The kernel passes a packet between namespaces within the call that sends it."""

_IP_TRANSPARENT = 19


def run_in(namespace: Path, *command: str, input: str | None = None) -> str:
    """Run a command in a network namespace and return its output."""
    entered = ["nsenter", f"--net={namespace}", *command]
    result = subprocess.run(entered, input=input, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{command}: {result.stderr}"
    return result.stdout


def open_protocols(
    sender: Path, address: str, port: int, receiver: Path, *, target_port: int = 0, expect: bool
) -> set[str]:
    """Return which of "tcp" and "udp" get from `sender` to a socket in `receiver`. `expect` sets how long to wait."""
    seconds = ANSWER_SECONDS if expect else NO_REPLY_SECONDS
    with socket_in(receiver, "::", port=target_port or port) as server, socket_in(sender, address) as client:
        server.listen()
        client.settimeout(seconds)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        protocols = {"tcp"} if client.connect_ex((address, port)) == 0 else set()
    if datagram_arrives(sender, address, port, receiver, target_port=target_port, expect=expect):
        protocols.add("udp")
    return protocols


def is_open(sender: Path, address: str, port: int, receiver: Path, target_port: int = 0) -> bool:
    return open_protocols(sender, address, port, receiver, target_port=target_port, expect=True) == {"tcp", "udp"}


def is_closed(sender: Path, address: str, port: int, receiver: Path, target_port: int = 0) -> bool:
    return not open_protocols(sender, address, port, receiver, target_port=target_port, expect=False)


def datagram_arrives(
    sender: Path,
    address: str,
    port: int,
    receiver: Path,
    *,
    target_port: int = 0,
    source: tuple[str, int] | None = None,
    expect: bool,
) -> bool:
    """Whether one UDP datagram arrives. `source` need not be an address of the sender."""
    with ExitStack() as stack:
        server = stack.enter_context(socket_in(receiver, "::", socket.SOCK_DGRAM, port=target_port or port))
        client = stack.enter_context(socket_in(sender, address, socket.SOCK_DGRAM))
        if source is not None:
            client.setsockopt(socket.SOL_IP, _IP_TRANSPARENT, 1)
            client.bind(source)
        client.sendto(b"probe", (address, port))
        return _receives(server, expect=expect)


def answers_ping(sender: Path, address: str, *, expect: bool) -> bool:
    is_ipv6 = ":" in address
    family, protocol = (socket.AF_INET6, socket.IPPROTO_ICMPV6) if is_ipv6 else (socket.AF_INET, socket.IPPROTO_ICMP)

    def ping_socket() -> socket.socket:
        Path("/proc/sys/net/ipv4/ping_group_range").write_text("0 0")
        return socket.socket(family, socket.SOCK_DGRAM, protocol)

    with namespaces.within(sender, ping_socket) as client:
        client.sendto(bytes([128 if is_ipv6 else 8]) + bytes(7), (address, 0))
        return _receives(client, expect=expect)


def _receives(receiver: socket.socket, *, expect: bool) -> bool:
    receiver.settimeout(ANSWER_SECONDS if expect else NO_REPLY_SECONDS)
    try:
        receiver.recv(100)
    except TimeoutError:
        return False
    return True
