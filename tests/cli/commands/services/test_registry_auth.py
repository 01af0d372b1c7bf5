"""`--with-registry-auth` and `login --cluster`, in front of a whole manager in memory."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.control import serving
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay

from pyswarm.common.clients.stored_logins import StoredLogins
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.values.logins import password_login
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import NotFound, PermissionDenied
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc

GOOD = password_login("me", "hunter2")
DIGEST = "sha256:" + "a" * 64
CREATE = ("service", "create", "-d", "--name", "web")


class PrivateRegistry(runtime_pb2_grpc.RuntimeServicer):
    async def CheckLogin(self, request: pb.CheckLoginRequest, _context: Any) -> pb.CheckLoginResponse:
        if request.login != GOOD.password:
            raise PermissionDenied("the registry rejected the username and password")
        return pb.CheckLoginResponse()

    async def ResolveImage(self, request: pb.ResolveImageRequest, _context: Any) -> pb.ResolveImageResponse:
        if request.login.password != GOOD.password:
            raise PermissionDenied("the registry requires a login")
        return pb.ResolveImageResponse(digest=DIGEST)

    async def DescribeRemoteImage(self, request: pb.ResolveImageRequest, context: Any) -> pb.RemoteImage:
        return pb.RemoteImage(digest=(await self.ResolveImage(request, context)).digest, platforms=["linux/amd64"])


@pytest.fixture(autouse=True)
def docker_config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return tmp_path / "config.json"


@pytest.fixture
def manager(pyswarm: Any) -> Iterator[LiveManager]:
    with (
        live_manager(pyswarm.paths.manager_socket) as live,
        serving(
            pyswarm.paths.runtime_socket,
            lambda server: runtime_pb2_grpc.add_RuntimeServicer_to_server(PrivateRegistry(), server),
        ),
    ):
        live.add(with_overlay(a_node("n1")))
        yield live


def log_in(pyswarm: Any, *flags: str) -> str:
    return str(pyswarm.ok("login", *flags, "-u", "me", "-p", "hunter2", "r.test"))


def stored(manager: LiveManager) -> dict[str, list[Login]]:
    return {service.spec.name: [each.login for each in service.logins] for service in manager.snapshot.services()}


def image_of(pyswarm: Any) -> str:
    return str(pyswarm.ok("service", "inspect", "-f", "{{.Spec.TaskTemplate.ContainerSpec.Image}}", "web").strip())


@pytest.mark.long
def test_a_services_login_resolves_later_tags_and_goes_with_it(pyswarm: Any, manager: LiveManager) -> None:
    log_in(pyswarm)
    assert pyswarm.run(*CREATE, "--with-registry-auth", "r.test/web:1").err == ""
    pyswarm.ok("logout", "r.test")
    pyswarm.ok("service", "update", "-d", "--image", "r.test/web:2", "web")
    assert image_of(pyswarm) == f"r.test/web:2@{DIGEST}"
    assert stored(manager) == {"web": [GOOD]}
    listing = ("login", "--cluster", "--list", "--format", "{{.Registry}} {{.Username}} {{.Service}}")
    assert pyswarm.ok(*listing) == "r.test me web\n"
    pyswarm.ok("service", "rm", "web")
    assert pyswarm.ok(*listing) == ""


@pytest.mark.long
@pytest.mark.parametrize("flags", [(), ("--rollback",)], ids=["update", "rollback"])
def test_a_login_is_sent_only_with_the_flag(pyswarm: Any, manager: LiveManager, flags: tuple[str, ...]) -> None:
    log_in(pyswarm)
    pyswarm.ok(*CREATE, "r.test/web:1")
    pyswarm.ok("service", "update", "-d", "--env-add", "A=b", "web")
    assert stored(manager) == {"web": []}
    pyswarm.ok("service", "update", "-d", "--with-registry-auth", *flags, "web")
    assert stored(manager) == {"web": [GOOD]}


def test_a_stack_stores_dockers_login_with_the_services_of_its_registry(
    pyswarm: Any, manager: LiveManager, docker_config: Path
) -> None:
    file = docker_config.with_name("stack.yaml")
    file.write_text("services:\n  web: {image: r.test/web}\n  db: {image: other.test/db}\n")
    deploy = ("stack", "deploy", "-d", "--with-registry-auth", "--resolve-image", "never", "-c", str(file), "s")
    assert "found no login for other.test, r.test" in pyswarm.run(*deploy).err
    docker_config.write_text(json.dumps({"auths": {"r.test": {"auth": GOOD.password}}}))
    pyswarm.ok(*deploy)
    assert stored(manager) == {"s_web": [GOOD], "s_db": []}
    assert {service.spec_version for service in manager.snapshot.services()} == {1}


@pytest.mark.long
@pytest.mark.usefixtures("manager")
def test_the_clusters_login_is_verified_listed_used_and_removed(pyswarm: Any) -> None:
    assert "rejected" in pyswarm.fails("login", "--cluster", "-u", "me", "-p", "wrong", "r.test")
    assert log_in(pyswarm, "--cluster") == "Login Succeeded\n"
    assert not pyswarm.paths.registry_logins.exists()
    assert pyswarm.ok("login", "--cluster", "--list").splitlines()[1].split()[:3] == ["r.test", "me", "(all)"]
    pyswarm.ok(*CREATE, "r.test/web:1")
    assert image_of(pyswarm) == f"r.test/web:1@{DIGEST}"
    assert pyswarm.ok("logout", "--cluster", "r.test") == "Removed the login for r.test\n"
    assert pyswarm.ok("logout", "--cluster", "r.test") == "Not logged in to r.test\n"
    assert "requires a login" in pyswarm.run("service", "update", "-d", "--image", "r.test/web:2", "web").err


@pytest.mark.parametrize("has_no_registry", [True, False], ids=["built", "pulled"])
async def test_the_leader_asks_no_registry_about_an_image_that_only_the_cluster_has(
    pyswarm: Any, manager: LiveManager, has_no_registry: bool
) -> None:
    image = ClusterImage(f"r.test/web:1@{DIGEST}", name="r.test/web:1", digest=DIGEST, has_no_registry=has_no_registry)
    manager.write(Create(image))
    async with open_unix_channel(pyswarm.paths.manager_socket) as channel:
        lookup = StoredLogins(channel).describe_on_leader(
            image.id, pb.RegistryLogin(password=GOOD.password), services=()
        )
        if has_no_registry:
            with pytest.raises(NotFound, match="only the cluster has"):
                await lookup
        else:
            assert (await lookup).digest == DIGEST
