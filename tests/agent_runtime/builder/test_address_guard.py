"""Downloads and git checkouts of relayed builds cannot reach the node's own addresses."""

import subprocess
from collections.abc import AsyncIterator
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
from pyswarm.proto.errors import PermissionDenied, Unavailable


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
