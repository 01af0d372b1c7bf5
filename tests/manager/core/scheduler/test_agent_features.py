"""Tasks that an older agent would run wrongly go only to nodes that report the feature."""

from typing import Any

import pytest
from lib.specs.builders import a_node, a_port, a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import (
    FREE_HOST_PORTS,
    SPEC_TEMPLATES,
    TASK_FEATURES,
    required_features,
    with_runtime_support,
)
from pyswarm.manager.api.explain.verdicts import node_groups, remedies
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import NetworkReference, PortMapping
from pyswarm.proto.model.objects import Revision
from pyswarm.proto.model.spec import (
    Companion,
    ContainerSpec,
    FileTarget,
    HealthConfig,
    Mount,
    SecretReference,
    TaskSpec,
)
from pyswarm.proto.model.states import CompanionKind, MountType, TaskState
from pyswarm.worker.agent.describe import describe_node

OLD = a_node("old")
NEW = replace(a_node("new"), description=replace(OLD.description, features=(FREE_HOST_PORTS, SPEC_TEMPLATES)))
TEMPLATE = {"container": ContainerSpec(env=("A={{.Task.Slot | upper}}",))}


@pytest.mark.parametrize(
    ("of_spec", "nodes"),
    [
        (TEMPLATE, {"new"}),
        ({"ports": (a_port(0),)}, {"new"}),
        ({"container": ContainerSpec(env=("A={{.Task.Slot}}",))}, {"old", "new"}),
    ],
)
def test_tasks_avoid_agents_that_lack_a_feature(of_spec: dict[str, Any], nodes: set[str]) -> None:
    services = (a_service("plain"), a_service("web", **of_spec))
    tasks = [a_task(f"{s.id}{n}", service=s, slot=n, state=TaskState.PENDING) for s in services for n in range(4)]
    snapshot = Snapshot.of(OLD, NEW, *services, *map(a_revision, services), *tasks)
    placed = [change.object for change in schedule(snapshot, snapshot.tasks(), now=1.0).changes]
    assert {task.node_id for task in placed if task.service_id == "web"} == nodes
    assert {task.node_id for task in placed if task.service_id == "plain"} == {"old", "new"}


def test_the_remedy_is_to_upgrade_the_node() -> None:
    service = a_service("web", **TEMPLATE)
    snapshot, revision = Snapshot.of(OLD, service), a_revision(service)
    assert remedies(snapshot, revision, node_groups(snapshot, revision)) == (
        "Upgrade node old and restart its pyswarmd: its agent lacks spec-templates.",
    )


IN_PLACE = SecretReference("id", "key", FileTarget(in_place=True))
CONTAINER_FEATURES = [
    (ContainerSpec(mounts=(Mount(MountType.IMAGE, "files", "/app"),)), "image-mounts"),
    (ContainerSpec(mounts=(Mount(MountType.VOLUME, "data", "/d", seed_image="seed"),)), "volume-seeds"),
    (ContainerSpec(mounts=(Mount(MountType.TASK, "logs", "/logs"),)), "task-volumes"),
    (ContainerSpec(mounts=(Mount(MountType.VOLUME, "data", "/d", subpath="a", create_subpath=True),)), "task-volumes"),
    (ContainerSpec(secrets=(SecretReference("id", "password", variable="PASSWORD"),)), "container-variables"),
    (ContainerSpec(secrets=(IN_PLACE,), mounts=(Mount(MountType.VOLUME, "data", "/run/secrets/d"),)), "task-volumes"),
    (ContainerSpec(layer_limit_bytes=1 << 30), "layer-limits"),
    (ContainerSpec(expand_variables=True), "container-variables"),
    (ContainerSpec(run_as_non_root=True), "run-as-non-root"),
    (ContainerSpec(healthcheck=HealthConfig(("HTTPS", "443/"))), "extended-probes"),
    (ContainerSpec(readiness=HealthConfig(("GRPC", "9000"))), "extended-probes"),
    (ContainerSpec(readiness=HealthConfig(("HTTP", "80/"), headers=("Host: a",))), "extended-probes"),
    (ContainerSpec(hostname="db-{{.Task.Ordinal}}"), "task-placeholders"),
    (ContainerSpec(env=("IP={{ .Task.Address }}",)), "task-placeholders"),
    (ContainerSpec(mounts=(Mount(MountType.VOLUME, "data", "/d", subpath="{{.Task.Slot}}"),)), "task-placeholders"),
    (ContainerSpec(env=("IP={{.Node.Address}}",)), "task-placeholders"),
    (ContainerSpec(env=('A={{"{{"}}',)), "spec-templates"),
]


def _features(template: TaskSpec) -> set[str]:
    return set(required_features(Revision("id", task_template=template)))


@pytest.mark.parametrize(("container", "feature"), CONTAINER_FEATURES)
def test_any_container_of_a_task_may_need_a_feature(container: ContainerSpec, feature: str) -> None:
    assert _features(TaskSpec(container)) == {feature}
    assert _features(TaskSpec(companions=(Companion("a", CompanionKind.INIT, container),))) == {feature, "companions"}
    assert feature in TASK_FEATURES


@pytest.mark.parametrize(
    ("template", "features"),
    [
        (TaskSpec(ContainerSpec(domainname="a" * 65)), {"task-names"}),
        (TaskSpec(ContainerSpec(user_namespace="auto")), {"user-namespaces"}),
        (TaskSpec(ContainerSpec(user_namespace="host")), set()),
        (TaskSpec(fs_group="0"), {"task-volumes"}),
        (TaskSpec(main_container="app"), {"companions"}),
        (TaskSpec(networks=(NetworkReference("n", ready_aliases=("db",)),)), {"task-names"}),
        (TaskSpec(networks=(NetworkReference("n", task_aliases=("db",)),)), {"task-names"}),
        (TaskSpec(networks=(NetworkReference("n", port_map=(PortMapping(80, 8080),)),)), {"task-names"}),
        (TaskSpec(ContainerSpec(env=("Address={{.Task.Slot}}",), healthcheck=HealthConfig(("HTTP", "80/")))), set()),
    ],
)
def test_features_of_the_whole_task(template: TaskSpec, features: set[str]) -> None:
    assert _features(template) == features


def test_this_agent_announces_every_feature() -> None:
    assert set(TASK_FEATURES) <= set(describe_node().features)


def test_a_task_that_is_tied_to_an_older_node_waits_there() -> None:
    service = a_service("web", container=ContainerSpec(run_as_non_root=True))
    task = a_task("t", service=service, node=OLD, state=TaskState.PENDING)
    snapshot = Snapshot.of(OLD, service, a_revision(service), task)
    (change,) = schedule(snapshot, snapshot.tasks(), now=1.0).changes
    assert change.object.state is TaskState.PENDING
    assert "agent too old" in change.object.status.err


@pytest.mark.parametrize(
    ("lacks", "cause", "remedy"),
    [
        (["swap"], "", ""),
        (["user-namespaces"], "need Linux 5.19", "user.max_user_namespaces"),
        (["layer-limits"], "need loop devices and mkfs.ext4", "Install e2fsprogs"),
        (None, "agent too old", "restart its pyswarmd"),
    ],
)
def test_a_task_waits_for_a_runtime_and_a_machine_that_can_isolate_it(
    lacks: list[str] | None, cause: str, remedy: str
) -> None:
    features = with_runtime_support(TASK_FEATURES, lacks)
    node = replace(OLD, description=replace(OLD.description, features=features))
    service = a_service("web", container=ContainerSpec(user_namespace="auto", layer_limit_bytes=1 << 30))
    revision = a_revision(service)
    snapshot = Snapshot.of(node, service, revision, a_task("t", service=service, state=TaskState.PENDING))
    (change,) = schedule(snapshot, snapshot.tasks(), now=1.0).changes
    assert (change.object.state is TaskState.PENDING) == bool(cause)
    assert cause in change.object.status.err
    assert remedy in " ".join(remedies(snapshot, revision, node_groups(snapshot, revision)))
