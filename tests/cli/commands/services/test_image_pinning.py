"""Services are pinned to the digest that their tag resolved to when they were written."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.control import FakeControl, serving

from pyswarm.common.clients import image_pinning
from pyswarm.proto.errors import NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc

OLD, NEW = "sha256:" + "a" * 64, "sha256:" + "b" * 64


class FakeRegistry(runtime_pb2_grpc.RuntimeServicer):
    """The runtime of this node, as far as it asks registries."""

    def __init__(self) -> None:
        self.tags = {"web:1": OLD, "web:2": OLD, "nginx": OLD}
        self.silent: set[str] = set()

    async def ResolveImage(self, request: pb.ResolveImageRequest, context: Any) -> pb.ResolveImageResponse:
        if request.reference in self.silent:
            await asyncio.Event().wait()
        if request.reference not in self.tags:
            raise NotFound(f"{request.reference} was not found")
        return pb.ResolveImageResponse(digest=self.tags[request.reference])

    async def DescribeRemoteImage(self, request: pb.ResolveImageRequest, context: Any) -> pb.RemoteImage:
        return pb.RemoteImage(platforms=["linux/amd64"])


@pytest.fixture
def registry(pyswarm: Any) -> Iterator[FakeRegistry]:
    fake = FakeRegistry()
    with serving(
        pyswarm.paths.runtime_socket, lambda server: runtime_pb2_grpc.add_RuntimeServicer_to_server(fake, server)
    ):
        yield fake


def image_of(control: FakeControl, name: str = "web") -> str:
    (found,) = (s for s in control.services.values() if s.spec.name == name)
    return found.spec.task_template.container_spec.image


def test_a_new_service_is_pinned_and_lists_show_its_tag(
    pyswarm: Any, control: FakeControl, registry: FakeRegistry
) -> None:
    pyswarm.ok("service", "create", "-d", "--name", "web", "web:1")
    assert image_of(control) == f"web:1@{OLD}"
    assert pyswarm.ok("service", "ls", "--format", "{{.Image}}") == "web:1\n"
    pyswarm.ok("service", "create", "-d", "--name", "bare", "nginx")
    assert image_of(control, "bare") == f"nginx:latest@{OLD}"


def test_a_tag_that_was_pushed_again_is_an_update(pyswarm: Any, control: FakeControl, registry: FakeRegistry) -> None:
    pyswarm.ok("service", "create", "-d", "--name", "web", "web:1")
    registry.tags["web:1"] = NEW
    pyswarm.ok("service", "update", "-d", "--env-add", "A=1", "web")
    assert image_of(control) == f"web:1@{OLD}", "who does not name the image does not change it"
    pyswarm.ok("service", "update", "-d", "--image", "web:1", "web")
    assert image_of(control) == f"web:1@{NEW}"


@pytest.mark.long
def test_a_registry_that_does_not_answer_changes_no_service(
    pyswarm: Any, control: FakeControl, registry: FakeRegistry
) -> None:
    pyswarm.ok("service", "create", "-d", "--name", "web", "web:1")
    registry.tags.clear()
    result = pyswarm.run("service", "update", "-d", "--image", "web:1", "web")
    assert (result.status, image_of(control)) == (0, f"web:1@{OLD}")
    assert "failed to resolve web:1 to a digest, so web keeps its current image: web:1 was not found" in result.err
    result = pyswarm.run("service", "update", "-d", "--image", "web:2", "web")
    assert (result.status, image_of(control)) == (0, "web:2")
    assert (
        "failed to resolve web:2 to a digest, so web may run different images on different nodes: web:2 was not found"
        in result.err
    )


def test_a_slow_registry_is_named_in_the_warning(
    pyswarm: Any, control: FakeControl, registry: FakeRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(image_pinning, "RESOLVE_TIMEOUT_SECONDS", 0.05)
    registry.silent.add("far.example/web:1")
    result = pyswarm.run("service", "create", "-d", "--name", "web", "far.example/web:1")
    assert (result.status, image_of(control)) == (0, "far.example/web:1")
    assert "registry far.example did not respond within 0.05 s" in result.err


def test_no_resolve_image_keeps_the_tag(pyswarm: Any, control: FakeControl, registry: FakeRegistry) -> None:
    pyswarm.ok("service", "create", "-d", "--no-resolve-image", "--name", "web", "web:1")
    assert image_of(control) == "web:1"


@pytest.mark.long
@pytest.mark.parametrize(("when", "digest"), [("always", NEW), ("changed", OLD), ("never", OLD)])
def test_resolve_image_controls_when_a_stacks_tags_are_resolved(
    pyswarm: Any, control: FakeControl, registry: FakeRegistry, tmp_path: Path, when: str, digest: str
) -> None:
    file = tmp_path / "stack.yaml"
    file.write_text("services: {web: {image: 'web:1'}}")
    deploy = ("stack", "deploy", "-d", "-c", str(file))
    pyswarm.ok(*deploy, "s")
    assert image_of(control, "s_web") == f"web:1@{OLD}"
    registry.tags["web:1"] = NEW
    pyswarm.ok(*deploy, "--resolve-image", when, "s")
    assert image_of(control, "s_web") == f"web:1@{digest}"
