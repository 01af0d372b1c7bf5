"""Placement and orchestration among nodes of several platforms and runtimes."""

from typing import Any

import pytest
from lib.managers.features import apply_stack
from lib.specs.builders import a_node, a_revision, a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.rules.node_support.agent_features import TASK_FEATURES
from pyswarm.common.rules.node_support.engine_features import engine_features
from pyswarm.common.rules.node_support.platforms import parse_platforms, with_platforms
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.engine.docker_json.read_service import read_service
from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.api.explain.verdicts import node_groups, remedies
from pyswarm.manager.core.ca.renewal import certified_role
from pyswarm.manager.core.health.counts import service_counts
from pyswarm.manager.core.operations.cluster_images import check_all_nodes_support, push_image
from pyswarm.manager.features.usage.samples import EvaluationTime, why_node_is_missing
from pyswarm.proto.errors import InvalidArgument, PermissionDenied
from pyswarm.proto.model.confinement import Allowance, Confinement, Tuning
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.objects import DOCKER_RUNTIME, STACK_LABEL, ClusterImage, Node
from pyswarm.proto.model.resources import Platform, Resources
from pyswarm.proto.model.spec import ContainerSpec, GlobalJob, Mount, PortConfig, ReplicatedJob, ServiceSpec
from pyswarm.proto.model.states import JobState, MountType, Role, TaskState
from pyswarm.proto.v1 import usage_pb2

ON_WINDOWS = ("node.platform.os==Windows",)
EVERYWHERE = ("linux/amd64", "linux/arm64", "windows/amd64")
DIGEST = "sha256:" + "a" * 64


def node_of(name: str, os: str, architecture: str = "x86_64", *, is_engine: bool = False) -> Node:
    node = a_node(name)
    description = replace(
        node.description,
        platform=Platform(architecture, os),
        runtime=DOCKER_RUNTIME if is_engine else "",
        features=engine_features(os) if is_engine else TASK_FEATURES,
        allowance=Allowance(privileged=True),
    )
    return replace(node, description=description)


NODES = {
    "x86": node_of("x86", "linux"),
    "arm": node_of("arm", "linux", "aarch64"),
    "engine": node_of("engine", "linux", is_engine=True),
    "windows": node_of("windows", "windows", is_engine=True),
}
LINUX = {"x86", "arm", "engine"}


def world_of(*names: str) -> World:
    world = World(nodes=0)
    for name in names or NODES:
        world.join(NODES[name])
    return world


def spec_for(*platforms: str, name: str = "web", **of_spec: Any) -> ServiceSpec:
    return with_platforms(a_service_spec(name, **of_spec), parse_platforms(platforms))


def nodes_of(world: World, name: str = "web") -> set[str]:
    return {task.node_id for task in world.tasks(name)}


CASES: list[tuple[tuple[str, ...], dict[str, Any], set[str]]] = [
    ((), {}, LINUX),
    ((), {"constraints": ON_WINDOWS}, {"windows"}),
    (("windows/amd64",), {}, {"windows"}),
    (("linux/arm64/v8",), {}, {"arm"}),
    (("linux/arm/v7",), {}, {"arm"}),
    (("linux/386",), {}, {"x86", "engine"}),
    (("linux/amd64", "linux/arm/v7"), {}, {"x86", "engine"}),
    (EVERYWHERE, {}, set(NODES)),
    (EVERYWHERE, {"container": ContainerSpec(read_only=True)}, LINUX),
    (EVERYWHERE, {"container": ContainerSpec(tuning=Tuning(cpu_shares=2))}, LINUX),
    (EVERYWHERE, {"container": ContainerSpec(confinement=Confinement(privileged=True))}, LINUX),
    (EVERYWHERE, {"container": ContainerSpec(mounts=(Mount(MountType.VOLUME, "data", "/data"),))}, LINUX),
    (EVERYWHERE, {"container": ContainerSpec(stop_signal="SIGTERM")}, set(NODES)),
    (EVERYWHERE, {"container": ContainerSpec(stop_signal="SIGINT")}, LINUX),
    (EVERYWHERE, {"limits": Resources(pids=10)}, LINUX),
    (EVERYWHERE, {"container": ContainerSpec(run_as_non_root=True)}, {"x86", "arm"}),
    (EVERYWHERE, {"ports": (PortConfig("", "udp", 53, 53),)}, {"x86", "arm"}),
    (EVERYWHERE, {"container": ContainerSpec(dir="C:\\app")}, {"windows"}),
    (EVERYWHERE, {"container": ContainerSpec(isolation="hyperv")}, {"windows"}),
]


@pytest.mark.long
@pytest.mark.parametrize("mode", [{"replicas": 4}, {"is_global": True}, {"job": GlobalJob()}], ids=str)
def test_tasks_go_only_to_nodes_that_can_run_them(mode: dict[str, Any]) -> None:
    for platforms, of_spec, expected in CASES:
        world = world_of()
        world.create(spec_for(*EVERYWHERE, name="plain"))  # its pool of nodes must not be reused
        world.create(spec_for(*platforms, **mode, **of_spec))
        world.settle()
        assert nodes_of(world) == expected, (platforms, of_spec)
        if "is_global" in mode:
            assert service_counts(world.snapshot, world.service("web")).desired == len(expected)


@pytest.mark.parametrize(
    ("node", "of_spec", "reason", "remedy"),
    [
        ("windows", {"container": ContainerSpec(init=True)}, "no support for init", "Node windows lacks init"),
        ("engine", {"container": ContainerSpec(expand_variables=True)}, "container-variables", "Node engine lacks"),
        ("x86", {"container": ContainerSpec(isolation="process")}, "no support for isolation", "Node x86 lacks"),
    ],
)
def test_the_reason_names_the_feature_and_no_upgrade(node: str, of_spec: Any, reason: str, remedy: str) -> None:
    world = world_of(node)
    service = world.create(spec_for(*EVERYWHERE, **of_spec))
    world.settle()
    assert reason in world.tasks("web")[0].status.err
    revision = a_revision(service)
    (advice,) = remedies(world.snapshot, revision, node_groups(world.snapshot, revision))
    assert advice.startswith(remedy)
    assert "pgrade" not in advice


def test_a_global_service_that_no_node_supports_gets_a_remedy() -> None:
    world = world_of("windows")
    service = world.create(spec_for(is_global=True))
    world.settle()
    assert not world.tasks("web")
    (advice,) = explain_service(world.snapshot, service, ()).remedies
    assert "--constraint-add node.platform.os==windows" in advice


def test_a_global_job_that_no_node_supports_does_not_count_as_completed() -> None:
    world = world_of("x86")
    world.create(spec_for("linux/arm64", job=GlobalJob()))
    world.settle()
    status = world.service("web").job_status
    assert (status.state, "platform" in status.message) == (JobState.FAILED, True)
    world.join(NODES["arm"])
    world.settle()
    assert nodes_of(world) == {"arm"}


def test_the_remedy_for_an_overlay_network_works_with_dockers_client() -> None:
    """`docker stack deploy` ignores `network_mode`, and its user reads the reason in `docker service ps`."""

    def as_docker_sends(network: str) -> ServiceSpec:
        placement = {"Platforms": [{"OS": "windows", "Architecture": "amd64"}]}
        template = {"ContainerSpec": {"Image": "r.test/iis"}, "Networks": [{"Target": network}], "Placement": placement}
        ports = {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}
        spec = read_service(RecordingObject({"Name": "web", "TaskTemplate": template, "EndpointSpec": ports}))
        validate_service_spec(spec)
        return spec

    world = world_of("x86", "windows")
    world.create_network("s_default")
    service = world.create(as_docker_sends("s_default"))
    world.settle()
    assert "external network bridge" in world.tasks("web")[0].status.err
    revision = a_revision(service)
    advice = remedies(world.snapshot, revision, node_groups(world.snapshot, revision))
    assert "`bridge: {external: true}`" in " ".join(advice)
    world.update(as_docker_sends("bridge"))
    world.settle()
    assert [task.node_id for task in world.running("web")] == ["windows"]


def test_engine_nodes_take_built_in_networks_only() -> None:
    world = world_of("engine", "windows")
    world.create_network("overlay")
    for network, expected in (("none", {"engine", "windows"}), ("host", {"engine"}), ("overlay", set())):
        spec = spec_for(*EVERYWHERE, name=network, is_global=True)
        networks = (NetworkReference(network_name=network),)
        world.create(replace(spec, task_template=replace(spec.task_template, networks=networks)))
        world.settle()
        assert nodes_of(world, network) == expected


@pytest.mark.parametrize("mode", [{"replicas": 4}, {"is_global": True}], ids=str)
def test_a_cluster_image_is_neither_run_nor_stored_on_an_engine_node(mode: dict[str, Any]) -> None:
    world = world_of("x86", "engine")
    check_all_nodes_support(world.snapshot, "amd64")
    push = push_image(
        world.snapshot, "r.test/own:1", DIGEST, size_bytes=1, node_id="x86", now=1, serving=NODES, architecture="amd64"
    )
    world.apply(push.changes)
    (image,) = world.snapshot.all(ClusterImage)
    assert (image.keepers, image.architecture) == (("x86",), "amd64")
    world.create(spec_for(image=image.id, **mode))
    world.settle()
    assert nodes_of(world) == {"x86"}


@pytest.mark.parametrize("mode", [{"replicas": 2}, {"is_global": True}], ids=str)
def test_recording_platforms_replaces_no_task_even_under_emulation(mode: dict[str, Any]) -> None:
    world = world_of("x86", "arm")
    world.create(spec_for(**mode))
    world.settle()
    before = world.running("web")
    world.update(spec_for("linux/amd64", **mode))
    world.settle()
    assert (world.running("web"), nodes_of(world)) == (before, {"x86", "arm"})
    world.update(spec_for("linux/amd64", image="r.test/web:2", **mode))
    world.settle()
    assert {task.node_id for task in world.tasks("web") if task.is_live} == {"x86"}


def test_a_global_update_that_no_node_supports_stops_no_task() -> None:
    world = world_of("x86", "engine")
    world.create(spec_for(is_global=True))
    world.settle()
    world.update(spec_for("linux/arm64", image="r.test/web:2", is_global=True))
    world.settle()
    assert len(world.running("web")) == 2
    (waiting,) = (task for task in world.fresh("web") if task.state is TaskState.PENDING)
    assert "unsupported platform" in waiting.status.err


def deploy(world: World, *platforms: str, **of_spec: Any) -> str:
    spec = spec_for(*platforms, labels={STACK_LABEL: "s"}, **of_spec)
    plan, (change,) = apply_stack(world.snapshot, "s", [spec], prune=False, new_id=world.new_id)
    world.apply(plan.changes)
    world.settle()
    return change.action


@pytest.mark.parametrize(
    ("nodes", "of_spec", "action"),
    [
        (("x86",), {}, "unchanged"),
        (("x86", "arm"), {"replicas": 2}, "unchanged"),
        (("x86", "arm"), {"job": ReplicatedJob()}, "unchanged"),
        (("x86", "arm"), {"constraints": ("node.id==x86",)}, "updated"),
    ],
    ids=["one platform", "emulation", "job", "mixed"],
)
def test_a_redeploy_adds_platforms_only_where_they_help(nodes: tuple[str, ...], of_spec: Any, action: str) -> None:
    world = world_of(*nodes)
    deploy(world, **of_spec)
    before = world.tasks("web")
    assert deploy(world, "linux/amd64", **of_spec) == action
    assert deploy(world, **of_spec) == "unchanged", "an older client sends no platforms"
    assert world.tasks("web") == before


@pytest.mark.parametrize(("platforms", "message"), [((), "not known to be"), (("linux/amd64",), "not built for")])
def test_windows_settings_need_a_windows_service(platforms: tuple[str, ...], message: str) -> None:
    with pytest.raises(InvalidArgument, match=f"service web has Windows paths, but its image is {message}"):
        world_of().create(spec_for(*platforms, container=ContainerSpec(dir="C:\\app")))


def test_an_engine_node_gets_no_manager_certificate() -> None:
    with pytest.raises(PermissionDenied, match="uses Docker Engine"):
        certified_role(replace(NODES["engine"], role=Role.MANAGER), Role.MANAGER, presented=Role.WORKER)


def test_missing_usage_of_an_engine_node_is_not_blamed_on_its_version() -> None:
    moment = EvaluationTime(1.0, 1.0, 1.0, 1.0)
    assert why_node_is_missing(NODES["engine"], None, moment) == usage_pb2.MISSING_REASON_DOCKER_ENGINE
