"""Commands for one node through a lab's context, with a fake uplink. tests/e2e/test_docker_course.py has a real one."""

import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import AsyncMock

import msgspec
import pytest
from lib.pki.imported_cas import make_ca

from pyswarm.cli.commands.membership import join
from pyswarm.cli.contexts import labs, store
from pyswarm.cli.contexts.credentials import Credentials
from pyswarm.cli.contexts.labs import PORT_NEEDS_ROOT, STATUS_SOCKET, UplinkStatus
from pyswarm.common.node.addresses import InterfaceAddress
from pyswarm.proto.errors import Unavailable

CA = make_ca()
CREDENTIALS = Credentials(key_pem=CA.key_pem, roots_pem=CA.certificate_pem, addresses=("127.0.0.1:23770",))


class FakeUplink(socketserver.UnixStreamServer):
    status = UplinkStatus(host_addresses={"m1": "10.77.1.1"}, owner_context="lab")

    def finish_request(self, request, client_address) -> None:
        request.recv(100)
        request.sendall(msgspec.json.encode(self.status))


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("PYSWARM_CONFIG", str(tmp_path / "config"))
    directory = tmp_path / "lab"
    for host in ("m1", "w1"):
        (directory / "hosts" / host).mkdir(parents=True)
    (directory / "lab.json").touch()
    store.create_context("lab", store.ContextConfig(credentials=CREDENTIALS, lab_directory=str(directory)))
    store.create_context("prod", store.ContextConfig(credentials=CREDENTIALS))
    return directory


@pytest.fixture
def uplink(lab: Path) -> Iterator[FakeUplink]:
    with FakeUplink(str(lab / STATUS_SOCKET), socketserver.BaseRequestHandler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("--node m1 ps", "but this machine is not a lab"),
        ("--context prod --node m1 ps", "but context prod is not a lab"),
        ("--context porod --node m1 ps", "no such context: porod"),
        ("--context porod ps", "no such context: porod"),
        ("--host 127.0.0.1 --node m1 ps", "but 127.0.0.1 is not a lab"),
        ("--context lab --node ../m1 ps", "invalid host name"),
        ("--context lab --node w1 ps", "host w1 of the lab is down"),
        ("--context lab --node w2 ps", "the lab has no host w2\n`pyswarm --node HOST …` acts on a running host: m1."),
        ("--context lab doctor", "works only inside host m1"),
        ("--context lab leave --drain", "works only inside host m1"),
        ("--context lab node update --advertise-addr eth0 self", "works only inside host m1"),
        ("--context lab init --advertise-addr m1", "works only inside host m1"),
    ],
)
def test_a_refusal_names_its_cause(pyswarm, uplink, line: str, message: str) -> None:
    assert message in pyswarm.fails(*line.split())


def test_no_daemon_is_started_on_the_machine_for_a_hosts_folder(pyswarm, lab: Path, uplink) -> None:
    for flags in (("--context", "lab"), ("--root", str(lab / "hosts/m1"))):
        assert "pyswarmd on host m1 of the lab does not answer" in pyswarm.fails(*flags, "volume", "create", "data")
    assert list((lab / "hosts/m1").iterdir()) == []


@pytest.mark.parametrize(
    ("own_address", "manager", "is_refused"),
    [("192.0.2.5", "10.77.1.1:2377", True), ("192.0.2.5", "192.0.2.1", False), ("10.77.9.9", "10.77.1.1", False)],
)
def test_this_machine_is_not_joined_to_its_lab(
    pyswarm, lab: Path, monkeypatch: pytest.MonkeyPatch, own_address: str, manager: str, is_refused: bool
) -> None:
    monkeypatch.setattr(labs, "LABS", lab.parent)
    monkeypatch.setattr(join, "node_addresses", lambda *_: [InterfaceAddress("eth0", own_address)])
    monkeypatch.setattr(
        "pyswarm.cli.library.membership.join.ensure_running", AsyncMock(side_effect=Unavailable("pyswarmd would start"))
    )

    error = pyswarm.fails("--root", "/", "join", "--token", "x", "--advertise-addr", own_address, manager)
    assert ("lab add --no-join" in error, "pyswarmd would start" in error) == (is_refused, not is_refused)


def test_a_privileged_port_is_not_blamed_on_another_program() -> None:
    (warning,) = UplinkStatus(closed_ports={"80/tcp": PORT_NEEDS_ROOT}).port_warnings(["80/tcp"])
    assert "\nEither publish another port, or start a lab with root: `sudo " in warning
