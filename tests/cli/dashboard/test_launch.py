"""What `pyswarm dashboard` prints and opens, its one-time keys, and how it fails to start."""

import socket
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request
from lib.managers.still_cluster import still_cluster
from lib.pki.imported_cas import make_ca
from lib.specs.builders import FakeClock

from pyswarm.cli.contexts.credentials import Credentials as ContextCredentials
from pyswarm.cli.contexts.labs import STATUS_SOCKET
from pyswarm.cli.contexts.store import ContextConfig, create_context
from pyswarm.cli.dashboard import security
from pyswarm.cli.dashboard.backend import Options, open_backend, port_access
from pyswarm.cli.dashboard.credentials import KEY_SECONDS, Credentials
from pyswarm.cli.dashboard.launch import describe, has_desktop, ssh_forward
from pyswarm.cli.dashboard.records import Viewer
from pyswarm.cli.settings import Settings
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.paths import NodePaths


def test_a_key_works_once_and_for_two_minutes():
    clock = FakeClock()
    credentials = Credentials(clock)
    first, second = credentials.new_key(), credentials.new_key()
    clock.advance(KEY_SECONDS)
    token = credentials.redeem(first)
    assert token is not None
    assert credentials.is_token(token)
    assert not any(map(credentials.is_token, ("", first, second, "é\udc80")))
    assert not Credentials(clock).is_token(token)
    clock.advance(1)
    assert [credentials.redeem(key) for key in (first, second, token, "")] == [None] * 4


def test_an_ssh_session_gets_the_forward_and_no_browser():
    session = {"SSH_CONNECTION": "192.0.2.9 50000 192.0.2.1 2222", "USER": "root", "SUDO_USER": "ann", "DISPLAY": ":1"}
    assert ssh_forward(session, 4187) == "ssh -N -L 4187:127.0.0.1:4187 -p 2222 ann@192.0.2.1"
    assert ssh_forward({}, 4187) == ""
    assert [has_desktop(each) for each in (session, {}, {"WAYLAND_DISPLAY": "wayland-0"})] == [False, False, True]


def test_the_viewer_is_described():
    assert describe(Viewer("alice", UserRole.OPERATOR, ("shop",), True)) == "alice (operator of shop, read-only)"


def test_nothing_listens_without_a_cluster(pyswarm: Any):
    assert "not a swarm manager" in pyswarm.fails("dashboard", "--no-browser")


def test_a_taken_port_and_a_lost_quorum_are_reported(pyswarm: Any):
    with still_cluster() as cluster, socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        words = ("--root", str(cluster.paths.root), "dashboard", "--no-browser", "--port", str(port))
        assert f"cannot listen on 127.0.0.1:{port}: Address already in use\nChoose another" in pyswarm.fails(*words)
        cluster.consensus.lose_quorum()
        assert "no quorum" in pyswarm.fails(*words)


async def test_a_labs_ports_are_reachable_only_with_an_uplink(tmp_path: Path):
    async def access_with(options: Options) -> str:
        async with open_backend(Settings(cluster.paths), options) as backend:
            return backend.view().port_access

    with still_cluster() as cluster:
        assert await access_with(Options()) == "nodes"
        assert await access_with(Options(lab_directory=tmp_path)) == "sealed lab"
        (tmp_path / STATUS_SOCKET).touch()
        assert await access_with(Options(lab_directory=tmp_path)) == "lab"


@pytest.mark.parametrize(("fields", "access"), [({"lab_directory": "/labs/lab"}, "lab"), ({}, "nodes")])
def test_a_context_says_whether_it_leads_to_a_lab(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fields: dict[str, str], access: str
):
    monkeypatch.setenv("PYSWARM_CONFIG", str(tmp_path))
    ca = make_ca()
    credentials = ContextCredentials(key_pem=ca.key_pem, roots_pem=ca.certificate_pem, addresses=("127.0.0.1:23770",))
    context = create_context("mine", ContextConfig(credentials=credentials, **fields))
    assert port_access(Settings(NodePaths(tmp_path), context=context.selected), None) == access


def test_a_wrong_key_gets_no_token_and_uses_up_no_key():
    credentials = Credentials(FakeClock())
    key = credentials.new_key()
    assert credentials.redeem("wrong") is None
    assert credentials.redeem(key) is not None


async def test_any_request_from_another_origin_is_refused():
    request = make_mocked_request("GET", "/", headers={"Host": "localhost:4187", "Origin": "http://other.test"})
    with pytest.raises(web.HTTPForbidden):
        await security._check_request(request, AsyncMock())
