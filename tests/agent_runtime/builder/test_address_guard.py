"""Downloads and git checkouts of relayed builds cannot reach the node's own addresses."""

import os
import subprocess
from collections.abc import AsyncIterator
from contextlib import nullcontext
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

from pyswarm.agent_runtime.builder.files import address_guard
from pyswarm.agent_runtime.builder.files.address_guard import git_confinement, git_options, is_restricted
from pyswarm.agent_runtime.builder.files.download import download
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.registry.transport import HttpTransport
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.proto.errors import InvalidArgument, PermissionDenied, Unavailable


class Site:
    """A loopback server. `/redirect` leads to `location`; any other path has a body."""

    def __init__(self, host: str) -> None:
        self.paths: list[str] = []
        self.location = ""
        self.server = RawTestServer(self._respond, host=host)

    async def _respond(self, request: web.BaseRequest) -> web.Response:
        self.paths.append(request.path)
        if request.path.startswith("/redirect"):
            return web.Response(status=302, headers={"Location": self.location})
        return web.Response(text="body")


@pytest.fixture
async def sites(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[Site, Site]]:
    """Two servers, of which the first redirects to the second."""
    for name in ("http_proxy", "https_proxy", "all_proxy", "no_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)
    first, second = Site("127.0.0.2"), Site("127.0.0.1")
    async with first.server, second.server:
        first.location = str(second.server.make_url("/info/refs?service=git-upload-pack"))
        yield first, second


@pytest.mark.parametrize(
    "address",
    ["127.0.0.53", "::1", "::ffff:127.0.0.1", "0.0.0.0", "::", "169.254.0.1", "fe80::1%eth0", "fd00:ec2::254"],
)
def test_the_nodes_own_addresses_are_restricted(address: str) -> None:
    assert is_restricted(address)


@pytest.mark.parametrize("address", ["10.0.0.7", "192.0.2.1", "2001:db8::1"])
def test_other_addresses_are_allowed(address: str) -> None:
    assert not is_restricted(address)


async def test_a_download_is_refused_also_after_a_redirect(
    sites: tuple[Site, Site], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    public, internal = sites
    monkeypatch.setattr(address_guard, "is_restricted", lambda address: address != "127.0.0.2")
    files = (tmp_path / "file", tmp_path / "tag")
    for url in (internal.server.make_url("/"), public.server.make_url("/redirect")):
        with pytest.raises(Unavailable, match="cannot reach the node's loopback"):
            await download(HttpTransport(RegistrySettings()), str(url), *files, is_confined=True)
    assert (public.paths, internal.paths) == (["/redirect"], [])
    await download(HttpTransport(RegistrySettings()), str(public.server.make_url("/")), *files, is_confined=True)
    assert files[0].read_text() == "body"


async def test_git_reaches_only_the_checked_address(sites: tuple[Site, Site], tmp_path: Path) -> None:
    public, internal = sites
    remote = URL(f"http://repository.localhost:{public.server.port}/redirect.git")
    command = ["git", *git_options(remote, ["127.0.0.2"]), "ls-remote"]
    for url in (remote, internal.server.make_url("/submodule.git")):
        await run_to_completion(
            lambda url=url: subprocess.run([*command, str(url)], cwd=tmp_path, capture_output=True, check=False)
        )
    assert (public.paths, internal.paths) == (["/redirect.git/info/refs"], [])


@pytest.mark.parametrize("remote", ["http://localhost/a.git", "git@127.0.0.1:a", "ssh://[::1]/a", "git://localhost/a"])
async def test_a_repository_on_the_node_is_refused_before_git_runs(remote: str) -> None:
    with pytest.raises(PermissionDenied, match="a build through a manager cannot"):
        await git_confinement(remote)


@pytest.mark.parametrize(
    ("environment", "address", "is_allowed"),
    [
        ({"HTTP_PROXY": "http://127.0.0.1:3128"}, "127.0.0.1", True),
        ({"https_proxy": "127.0.0.1:3128"}, "127.0.0.1", True),
        ({"HTTP_PROXY": "http://127.0.0.1:3128"}, "169.254.0.1", False),
        ({"HTTP_PROXY": "http://127.0.0.1:8080"}, "127.0.0.1", False),
        ({"DATABASE": "http://127.0.0.1:3128", "HTTP_PROXY": ""}, "127.0.0.1", False),
    ],
)
def test_of_the_nodes_own_ports_only_that_of_its_proxy_is_allowed(monkeypatch, environment, address, is_allowed):
    monkeypatch.setattr(os, "environ", environment)
    with nullcontext() if is_allowed else pytest.raises(OSError, match="cannot reach"):
        address_guard.check_connection(address, 3128)


@pytest.mark.parametrize(
    ("remote", "environment", "settings", "ssh_options"),
    [
        (
            "https://192.0.2.1/a",
            {},
            ["http.https://192.0.2.1.proxy=", "http.curloptResolve=192.0.2.1:443:192.0.2.1"],
            " -o HostName=192.0.2.1",
        ),
        (
            "https://192.0.2.1/a",
            {"https_proxy": "http://192.0.2.9"},
            ["http.https://192.0.2.1.proxy=http://192.0.2.9"],
            "",
        ),
        (
            "git@192.0.2.1:a",
            {"all_proxy": "http://192.0.2.9", "ssh_proxy": "http://192.0.2.9"},
            [],
            " -o HostName=192.0.2.1",
        ),
    ],
)
async def test_git_is_tied_to_the_checked_address_or_to_the_proxy(
    monkeypatch, remote, environment, settings, ssh_options
):
    """The addresses are numeric, so nothing is resolved or contacted."""
    monkeypatch.setattr(os, "environ", environment)
    options, actual_ssh_options = await git_confinement(remote)
    assert (options[5::2], actual_ssh_options) == (settings, ssh_options)


def test_an_ipv6_address_is_pinned_in_brackets() -> None:
    assert git_options(URL("https://git.test/a"), ["2001:db8::1", "192.0.2.1"])[-1].endswith(":[2001:db8::1],192.0.2.1")


async def test_a_repository_without_a_host_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="has no host"):
        await git_confinement("file:///srv/a.git")


async def test_neither_an_empty_proxy_nor_a_proxy_for_ssh_nor_the_git_protocol_gets_around_the_check(
    monkeypatch,
) -> None:
    monkeypatch.setattr(os, "environ", {"HTTP_PROXY": "", "ssh_proxy": "http://192.0.2.9"})
    with pytest.raises(OSError, match="cannot reach"):
        address_guard.check_connection("127.0.0.1", 80)
    assert (await git_confinement("ssh://192.0.2.1/a"))[1] == " -o HostName=192.0.2.1"
    with pytest.raises(PermissionDenied, match="git:// URLs"):
        await git_confinement("git://192.0.2.1/a")
