"""A task goes only to a node whose policy allows its privileges, and the deploying user is shown where that is."""

from typing import Any

import pytest
from lib.specs.builders import a_node, a_revision, a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.common.node_config.parse import read_text
from pyswarm.common.specs.devices.gpu_reservations import with_gpus_named
from pyswarm.common.specs.privileges import Privilege, denial_reason, privileges_of, remedy_for
from pyswarm.manager.api.explain.privileges import NodePolicies
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.confinement import CDI, Confinement, Device, DeviceRequest, Tuning
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.spec import ContainerSpec, Hook, Mount
from pyswarm.proto.model.states import NodeState, PlacementStrategy, TaskState
from pyswarm.worker.agent.describe import node_policy_in


def node(id: str, settings: str = "", **more: Any) -> Node:
    reading, made = read_text(f"[services]\n{settings}".encode()), a_node(id, **more)
    assert reading.errors == ()
    return replace(made, description=replace(made.description, allowance=node_policy_in(reading.settings)))


def asking(**members: Any) -> ContainerSpec:
    return ContainerSpec(confinement=Confinement(**members))


OLD, DEFAULT, OPEN = a_node("old"), node("standard"), node("open", "privileged = true")
PRIVILEGED, CAPABLE = asking(privileged=True), ContainerSpec(capability_add=("cap_sys_admin", "CHOWN"))
ONE_GPU = asking(device_requests=(DeviceRequest(count=1, capabilities=("gpu",)),))


def decided(nodes: tuple[Node, ...], *services: Service) -> list[Task]:
    tasks = [a_task(f"{s.id}{n}", service=s, slot=n, state=TaskState.PENDING) for s in services for n in range(3)]
    snapshot = Snapshot.of(*nodes, *services, *map(a_revision, services), *tasks)
    return [change.object for change in schedule(snapshot, snapshot.tasks(), now=1.0).changes]


@pytest.mark.parametrize(("container", "refusal"), [
    (PRIVILEGED, "privileged"),
    (asking(devices=(Device("/dev//fuse"),), device_rules=("c 1:* r",)), "device /dev/fuse, device c 1:* r"),
    (asking(pid_namespace="host"), "the node's namespace pid"),
    (asking(seccomp="unconfined"), "unconfined"),
    (ContainerSpec(mounts=(Mount(propagation="rshared"),)), "unconfined"),
    (ContainerSpec(tuning=Tuning(cgroup_parent="/")), "unconfined"),
])  # fmt: skip
def test_nothing_dangerous_is_allowed_until_the_lines_of_the_remedy_are_written(container: ContainerSpec, refusal: str):
    privileges = privileges_of(container)
    assert denial_reason(privileges, DEFAULT.description) == f"{refusal} not allowed"
    lines = remedy_for(privileges, DEFAULT.description, "standard").split("`")[1::2]
    assert denial_reason(privileges, node("fixed", "\n".join(lines)).description) == ""


@pytest.mark.parametrize(("path", "is_allowed"), [
    ("/dev/dri", True), ("/dev/dri/card0", True), ("/dev/drive", False), ("/dev/ttyUSB1", True), ("/dev", False),
])  # fmt: skip
def test_a_node_lists_devices_directories_and_patterns(path: str, is_allowed: bool):
    description = node("n", 'devices = ["/dev/dri/", "/dev/ttyUSB*"]').description
    assert (denial_reason(privileges_of(asking(devices=(Device(path),))), description) == "") is is_allowed


@pytest.mark.parametrize("way", [{}, {"strategy": PlacementStrategy.BINPACK}, {"preferences": ("node.labels.rack",)}])
def test_services_that_differ_only_in_their_privileges_do_not_share_their_nodes(way: dict[str, Any]):
    asked = {"a": CAPABLE, "b": asking(shm_size_bytes=1), "c": PRIVILEGED}
    services = [a_service(id, container=container, max_replicas=1, **way) for id, container in asked.items()]
    tasks = decided((OLD, node("strict", "capabilities = []"), OPEN), *services)
    found = {id: {task.node_id for task in tasks if task.service_id == id} - {""} for id in asked}
    assert found == {"a": {"old", "open"}, "b": {"strict", "open"}, "c": {"open"}}


def test_a_task_that_no_node_allows_reports_that():
    task, *_ = decided((OLD, DEFAULT), a_service(container=PRIVILEGED))
    assert task.status.err == (
        "no suitable node (has not reported its policy yet on 1 node; privileged not allowed on 1 node)"
    )


def test_each_replica_gets_a_gpu_of_its_own():
    nodes = (node("named", generic=("gpu=GPU-a", "gpu=GPU-b")), node("counted", generic=("gpu=4",)))
    *placed, waiting = decided(nodes, a_service(container=ONE_GPU, reserve_generic={"gpu": 1}))
    given = [with_gpus_named(ONE_GPU.confinement, task.assigned_generic).device_requests[0] for task in placed]
    assert [(request.count, request.ids) for request in given] == [(0, ("GPU-a",)), (0, ("GPU-b",))]
    assert waiting.status.err == "no suitable node (insufficient resources on 1 node; no GPUs on 1 node)"


def test_a_service_that_needs_more_than_some_nodes_allow_gets_a_warning_where_it_can_run():
    policies = NodePolicies((DEFAULT, OPEN))
    (some,) = policies.warnings_of(a_service_spec(container=PRIVILEGED))
    assert some.startswith(
        "service web can run only on open: privileged not allowed on standard. Write `privileged = true`"
    )
    (none,) = policies.warnings_of(a_service_spec(container=PRIVILEGED, constraints=("node.id==standard",)))
    assert none.startswith("service web will wait for a node")
    assert none.endswith("it could run on open.")
    assert policies.warnings_of(a_service_spec(container=CAPABLE)) == []


@pytest.mark.parametrize(("nodes", "deployed", "keys"), [
    pytest.param((DEFAULT,), None, ("privileged",), id="what no node allows"),
    pytest.param((DEFAULT, OPEN), None, (), id="nothing that one allows"),
    pytest.param((DEFAULT, node("o", "privileged = true", state=NodeState.DOWN)), None, (), id="even if it is away"),
    pytest.param((DEFAULT,), PRIVILEGED, (), id="never what the service has"),
])  # fmt: skip
def test_a_stack_drops_formerly_ignored_keys_that_nodes_deny(nodes, deployed, keys):
    keys_to_skip = NodePolicies(nodes).keys_to_skip(
        a_service_spec(container=asking(privileged=True, shm_size_bytes=1)), deployed
    )
    assert (keys_to_skip.keys, bool(keys_to_skip.warning)) == (keys, bool(keys))


def test_no_key_that_was_once_ignored_takes_a_service_off_a_node_that_it_is_bound_to():
    policies, with_data = NodePolicies((DEFAULT, OPEN)), replace(PRIVILEGED, mounts=(Mount(source="data"),))
    assert policies.keys_to_skip(a_service_spec(container=PRIVILEGED, is_global=True), None).keys == ("privileged",)
    assert policies.keys_to_skip(a_service_spec(container=with_data), ContainerSpec(), {"standard"}).keys == (
        "privileged",
    )
    assert policies.keys_to_skip(a_service_spec(container=with_data), ContainerSpec(), {"open"}).keys == ()


UNCONFINED = Privilege("unconfined")


@pytest.mark.parametrize(("container", "privileges"), [
    (ContainerSpec(post_start=(Hook(privileged=True),)), {Privilege("privileged")}),
    (ContainerSpec(post_start=(Hook(),), mounts=(Mount(),), capability_add=("CHOWN",)), set()),
    (ContainerSpec(new_privileges=True), {Privilege("new_privileges")}),
    (ContainerSpec(domainname="example.test"), {Privilege()}),
    (ContainerSpec(tuning=Tuning()), {Privilege("tuning")}),
    (ContainerSpec(tuning=Tuning(oom_kill_disable=True)), {Privilege("tuning"), UNCONFINED}),
    (ContainerSpec(tuning=Tuning(cpu_realtime_runtime_us=1)), {Privilege("tuning"), UNCONFINED}),
    (asking(), {Privilege()}),
    (asking(own_paths=True), {Privilege(), UNCONFINED}),
    (asking(apparmor="unconfined"), {Privilege(), UNCONFINED}),
    (asking(shm_size_bytes=1), {Privilege(), Privilege("shm_size")}),
    (asking(device_requests=(DeviceRequest(driver=CDI, ids=("a=b",)),)), {Privilege(), Privilege("devices", "a=b")}),
])  # fmt: skip
def test_each_setting_needs_exactly_its_privileges(container: ContainerSpec, privileges: set[Privilege]):
    assert set(privileges_of(container)) == privileges


def test_another_named_resource_is_no_gpu():
    assert denial_reason(privileges_of(ONE_GPU), node("n", generic=("fpga=a",)).description) == "no GPUs"


def test_one_granted_capability_grants_no_other_and_a_subpath_needs_a_current_agent():
    strict = node("n", 'capabilities = ["NET_ADMIN"]')
    assert denial_reason(privileges_of(CAPABLE), strict.description) == "capability SYS_ADMIN not allowed"
    assert privileges_of(ContainerSpec(mounts=(Mount(subpath="a"),))) == (Privilege(),)
