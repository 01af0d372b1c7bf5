"""The platforms of images in Debian's registry, through the real image store, to a whole manager in memory."""

import json
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.control import serving
from lib.fakes.live_manager import LiveManager, live_manager
from lib.images.oci_images import OCI_INDEX, make_image, make_index, push, push_manifest
from lib.images.registry import docker_registry
from lib.specs.builders import a_node, a_service_spec, with_overlay
from msgspec.structs import replace

from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.clients.image_pinning import ALWAYS, LOCAL, ImagePinner
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.common.rules.node_support.engine_features import engine_features
from pyswarm.common.rules.node_support.platforms import with_platforms
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.objects import DOCKER_RUNTIME
from pyswarm.proto.model.resources import Platform, platform_text
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc

pytestmark = pytest.mark.long

INDEXES = {
    "both": ("linux/amd64", "linux/arm64/v8", "unknown/unknown"),
    "arm": ("linux/arm64", "linux/arm/v7"),
    "windows": ("windows/amd64",),
}


@pytest.fixture(scope="module")
def host() -> Iterator[str]:
    """The registry's host. `app:single` is a plain manifest for amd64."""
    image = make_image()
    with docker_registry() as registry:
        push(registry.url, "app", "single", image)
        for tag, platforms in INDEXES.items():
            index = json.loads(make_index(*(("amd64", image) for _ in platforms)))
            for entry, text in zip(index["manifests"], platforms, strict=True):
                entry["platform"] = dict(zip(("os", "architecture", "variant"), text.split("/"), strict=False))
            push_manifest(registry.url, "app", tag, json.dumps(index).encode(), OCI_INDEX)
        yield registry.host


class Runtime(runtime_pb2_grpc.RuntimeServicer):
    def __init__(self, directory: Path) -> None:
        self.store = ImageStore(directory)
        self.is_cut_off = False

    async def ResolveImage(self, request: pb.ResolveImageRequest, _context: Any) -> pb.ResolveImageResponse:
        return pb.ResolveImageResponse(digest=await self._reachable().resolve_digest(request.reference))

    async def DescribeRemoteImage(self, request: pb.ResolveImageRequest, _context: Any) -> pb.RemoteImage:
        return await self._reachable().describe_remote(request.reference, request.login)

    def _reachable(self) -> ImageStore:
        if self.is_cut_off:
            raise Unavailable("the registry is unreachable")
        return self.store


@pytest.fixture
def runtime(pyswarm: Any, tmp_path: Path) -> Iterator[Runtime]:
    servicer = Runtime(tmp_path / "images")
    with serving(pyswarm.paths.runtime_socket, lambda s: runtime_pb2_grpc.add_RuntimeServicer_to_server(servicer, s)):
        yield servicer


@pytest.fixture
def manager(pyswarm: Any, runtime: Runtime) -> Iterator[LiveManager]:
    x86, arm, windows = with_overlay(a_node("x86")), with_overlay(a_node("arm"), 2), a_node("win")
    engine = {"platform": Platform("x86_64", "windows"), "runtime": DOCKER_RUNTIME, "allowance": Allowance()}
    with live_manager(pyswarm.paths.manager_socket, serves_needs=True) as live:
        live.add(
            x86,
            replace(arm, description=replace(arm.description, platform=Platform("aarch64", "linux"))),
            replace(windows, description=replace(windows.description, **engine, features=engine_features("windows"))),
        )
        yield live


def platforms_of(manager: LiveManager, name: str) -> list[str]:
    service = manager.snapshot.service_by_name(name)
    assert service is not None
    return list(map(platform_text, service.spec.task_template.placement.platforms))


def test_platforms_follow_the_image(pyswarm: Any, manager: LiveManager, runtime: Runtime, host: str) -> None:
    assert pyswarm.run("service", "create", "-d", "--name", "web", f"{host}/app:both").err == ""
    assert platforms_of(manager, "web") == ["linux/amd64", "linux/arm64"]
    for flags, expected in (
        (("--image", f"{host}/app:arm"), ["linux/arm", "linux/arm64"]),
        (("--env-add", "A=b"), ["linux/arm", "linux/arm64"]),
        (("--no-resolve-image", "--image", f"{host}/app:both"), []),
        (("--image", f"{host}/app@{make_image().digest}"), ["linux/amd64"]),
    ):
        pyswarm.ok("service", "update", "-d", *flags, "web")
        assert platforms_of(manager, "web") == expected
    runtime.is_cut_off = True
    pyswarm.ok("service", "update", "-d", "--image", f"{host}/app:arm", "web")
    assert platforms_of(manager, "web") == []


def test_a_mixed_stack_is_placed_by_its_images_and_survives_an_outage(
    pyswarm: Any, manager: LiveManager, runtime: Runtime, host: str, tmp_path: Path
) -> None:
    file = tmp_path / "stack.yaml"
    file.write_text(
        f"services:\n  web: {{image: '{host}/app:arm', deploy: {{mode: global}}}}\n"
        f"  iis: {{image: '{host}/app:windows', working_dir: 'C:\\app'}}\n"
        f"  pair: {{image: '{host}/app:both', deploy: {{replicas: 0}}, sidecars: {{a: {{image: '{host}/app:arm'}}}}}}\n"
    )
    plan = pyswarm.run("stack", "plan", "-c", str(file), "s")
    assert "default network is skipped for s_iis" in plan.err
    deploy = ("stack", "deploy", "-d", "-c", str(file))
    assert "default network is skipped for s_iis." in pyswarm.run(*deploy, "s").err
    manager.until(lambda: bool(manager.running("s_iis") and manager.running("s_web")))
    assert {task.node_id for task in manager.snapshot.tasks()} == {"arm", "win"}
    assert platforms_of(manager, "s_pair") == ["linux/arm64"]
    services = sorted(manager.snapshot.services(), key=lambda service: service.spec.name)
    assert [bool(service.spec.task_template.networks) for service in services] == [False, True, True]
    runtime.is_cut_off = True
    for when in ("always", "never"):
        pyswarm.ok(*deploy, "--resolve-image", when, "s")
        assert {service.spec_version for service in manager.snapshot.services()} == {1}


def test_a_stack_that_was_stored_without_platforms_gets_them_without_a_restart(
    pyswarm: Any, runtime: Runtime, host: str, tmp_path: Path
) -> None:
    file = tmp_path / "stack.yaml"
    deploy = ("stack", "deploy", "-d", "-c", str(file))
    with live_manager(pyswarm.paths.manager_socket) as live:
        for name, architecture in (("x86", "x86_64"), ("arm", "aarch64")):
            node, features = a_node(name), ("spec-templates",)
            platform = Platform(architecture, "linux")
            live.add(replace(node, description=replace(node.description, platform=platform, features=features)))
        pinned = f"{host}/app:arm@{live.do(ImageStore(tmp_path / 'other').resolve_digest(f'{host}/app:arm'))}"
        service = "services: {{web: {{image: '{}', deploy: {{placement: {{constraints: [node.id==arm]}}}}}}}}"
        file.write_text(service.format(pinned))
        pyswarm.ok(*deploy, "--resolve-image", "never", "s")  # a digest and no platforms, as a release stores it
        live.until(lambda: bool(live.running("s_web")))
        before = live.running("s_web")
        file.write_text(service.format(f"{host}/app:arm"))
        pyswarm.ok(*deploy, "s")
        assert (platforms_of(live, "s_web"), live.running("s_web")) == (["linux/arm", "linux/arm64"], before)


def test_a_windows_pod_runs_without_a_network(pyswarm: Any, manager: LiveManager, host: str, tmp_path: Path) -> None:
    mounts = [{"name": "logs", "mountPath": "C:\\logs"}]
    pod = {
        "nodeSelector": {"kubernetes.io/os": "windows"},
        "containers": [{"name": "iis", "image": f"{host}/app:windows", "volumeMounts": mounts}],
        "volumes": [{"name": "logs", "hostPath": {"path": "D:\\logs"}}],
    }
    template = {"metadata": {"labels": {"app": "iis"}}, "spec": pod}
    spec = {"selector": {"matchLabels": {"app": "iis"}}, "template": template}
    file = tmp_path / "iis.yaml"
    file.write_text(
        json.dumps({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "iis"}, "spec": spec})
    )
    pyswarm.ok("stack", "deploy", "-d", "-c", str(file), "s")
    manager.until(lambda: any(task.node_id or task.status.err for task in manager.snapshot.tasks()))
    assert [(task.node_id, task.status.err) for task in manager.snapshot.tasks()] == [("win", "")]


def test_a_deploy_says_why_a_global_service_gets_no_task(
    pyswarm: Any, manager: LiveManager, host: str, tmp_path: Path
) -> None:
    file, windows = tmp_path / "stack.yaml", f"image: '{host}/app:windows'"
    file.write_text(
        f"services:\n  lacking: {{{windows}, init: true, deploy: {{mode: global}}}}\n"
        f"  udp: {{{windows}, ports: ['53:53/udp'], deploy: {{mode: global-job}}}}\n"
        f"  fits: {{{windows}, network_mode: none, deploy: {{mode: global}}}}\n"
        f"  elsewhere: {{{windows}, deploy: {{mode: global, placement: {{constraints: [node.id==none]}}}}}}\n"
    )
    err = pyswarm.run("stack", "deploy", "-d", "-c", str(file), "s").err
    lacking, udp = (line for line in err.splitlines() if "gets no task" in line)
    assert lacking.startswith("Warning: service s_lacking gets no task")
    assert ("Node win lacks init" in lacking, "Node win lacks udp-ingress" in udp) == (True, True)


def test_images_without_a_common_platform_are_refused(
    pyswarm: Any, manager: LiveManager, host: str, tmp_path: Path
) -> None:
    file = tmp_path / "stack.yaml"
    file.write_text(f"services: {{a: {{image: '{host}/app:single', sidecars: {{b: {{image: '{host}/app:arm'}}}}}}}}")
    result = pyswarm.run("stack", "deploy", "-d", "-c", str(file), "s")
    assert result.status == 1
    assert f"no platform in common: {host}/app:single is for linux/amd64; " in result.err
    assert not list(manager.snapshot.services())


def test_the_leader_looks_them_up_for_a_client_that_is_not_on_a_node(
    pyswarm: Any, manager: LiveManager, host: str
) -> None:
    async def pin() -> tuple[Platform, ...]:
        async with open_unix_channel(pyswarm.paths.manager_socket) as channel:
            pinner = ImagePinner(open_runtime=nullcontext, manager=channel, node_id=str, logins={})
            result = await pinner.pin([a_service_spec(image=f"{host}/app:windows")], deployed=(), when=ALWAYS)
        return result.specs[0].task_template.placement.platforms

    assert manager.do(pin()) == (Platform("amd64", "windows"),)


@pytest.mark.parametrize(("suffix", "is_kept"), [("", False), ("@sha256:" + "b" * 64, True)])
def test_dockers_client_keeps_its_platforms_only_for_an_image_that_it_resolved(
    pyswarm: Any, manager: LiveManager, suffix: str, is_kept: bool
) -> None:
    old, new = (
        with_platforms(a_service_spec(image=image), (Platform("arm64", "linux"),))
        for image in ("r.test/app:1@sha256:" + "a" * 64, f"r.test/app:2{suffix}")
    )

    async def pin() -> tuple[Platform, ...]:
        async with open_unix_channel(pyswarm.paths.manager_socket) as channel:
            pinner = ImagePinner(open_runtime=nullcontext, manager=channel, node_id=str, logins={})
            return (await pinner.pin([new], deployed=[old], when=LOCAL)).specs[0].task_template.placement.platforms

    assert bool(manager.do(pin())) == is_kept


def test_windows_flags_and_nodes(pyswarm: Any, manager: LiveManager, host: str) -> None:
    create = ("service", "create", "-d", "--isolation", "hyperv", "--credential-spec", "registry://web", "--name", "a")
    assert "its image is not built for Windows" in pyswarm.run(*create, f"{host}/app:both").err
    pyswarm.ok(*create, f"{host}/app:windows")
    assert "registry:web" in pyswarm.ok("service", "inspect", "--pretty", "a")
    pyswarm.ok("service", "update", "-d", "--isolation", "default", "--credential-spec", "", "a")
    shown = pyswarm.ok("service", "inspect", "--pretty", "a")
    assert ("hyperv" in shown, "registry:web" in shown) == (False, False)
    assert "windows/amd64 (docker)" in pyswarm.ok("node", "ls")
    assert "docker" in pyswarm.ok("node", "inspect", "--pretty", "win")
    assert "Docker Engine are not listed: win." in pyswarm.run("volume", "ls", "--nodes").err
    promotion = pyswarm.run("node", "promote", "win")
    assert (promotion.status, "can only be a worker" in promotion.err) == (1, True)
