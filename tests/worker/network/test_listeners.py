"""Which ports the processes of a machine have."""

import errno
import socket

import pytest
from lib.network.machine import Machine
from lib.network.mesh_machines import socket_in

from pyswarm.worker.kernel import dumps
from pyswarm.worker.network.host import listeners

pytestmark = pytest.mark.kernel


def _refuse() -> set[int]:
    raise OSError(errno.ENOENT, "no tcp_diag")


@pytest.mark.parametrize("has_tcp_diag", [True, False])
def test_listeners_are_found_and_client_sockets_are_not(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, has_tcp_diag: bool
):
    if not has_tcp_diag:
        monkeypatch.setattr(dumps, "listening_tcp_sockets", _refuse)
    machine.ip("link", "set", "lo", "up")
    with (
        socket_in(machine.path, "", port=22) as old,
        socket_in(machine.path, "::", port=443) as new,
        socket_in(machine.path, "", socket.SOCK_DGRAM, port=53),
        socket_in(machine.path, "::1") as relay,
        socket_in(machine.path, "") as caller,
        socket_in(machine.path, "", socket.SOCK_DGRAM) as client_socket,
    ):
        old.listen()
        new.listen()
        relay.bind(("::1", 80))
        relay.listen()
        caller.connect(("127.0.0.1", 22))
        client_socket.connect(("127.0.0.1", 53))
        assert machine.run(listeners.listening_ports) == {("tcp", 22), ("tcp", 443), ("udp", 53)}
        assert not has_tcp_diag or {port for _, port in machine.run(dumps.listening_tcp_sockets)} == {22, 80, 443}
