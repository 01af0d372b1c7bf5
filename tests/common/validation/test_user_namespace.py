"""What a user namespace and a limit on the writable layer can be combined with."""

from typing import Any

import pytest
from msgspec.structs import replace

from pyswarm.common.validation.specs import service_problems
from pyswarm.common.validation.user_namespace import user_namespace_conflicts
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import Confinement
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.resources import Platform
from pyswarm.proto.model.spec import (
    Companion,
    ContainerSpec,
    FileTarget,
    Hook,
    Placement,
    ReplicatedMode,
    SecretReference,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.proto.model.states import CompanionKind
from pyswarm.worker.standalone.validation import validate


def container(**fields: Any) -> ContainerSpec:
    return ContainerSpec(image="web", **fields)


def with_sidecar(main: ContainerSpec, **fields: Any) -> TaskSpec:
    return TaskSpec(main, companions=(Companion("side", CompanionKind.SIDECAR, container(**fields)),))


def messages(task: TaskSpec, user_namespace: str) -> list[str]:
    task = replace(task, container_spec=replace(task.container_spec, user_namespace=user_namespace))
    spec = ServiceSpec("web", task_template=task, mode=ServiceMode(ReplicatedMode()))
    return [problem.message for problem in service_problems(spec)]


@pytest.mark.parametrize(
    ("task", "cause"),
    [
        (TaskSpec(container(confinement=Confinement(privileged=True))), "privileged"),
        (TaskSpec(container(post_start=(Hook(("a",), privileged=True),))), "privileged hook"),
        (TaskSpec(container(confinement=Confinement(pid_namespace="host"))), "PID"),
        (TaskSpec(container(confinement=Confinement(ipc_namespace="host"))), "IPC"),
        (TaskSpec(container(confinement=Confinement(uts_namespace="host"))), "UTS"),
        (TaskSpec(container(confinement=Confinement(cgroup_namespace="host"))), "cgroup"),
        (TaskSpec(container(), networks=(NetworkReference(network_name="host"),)), "network"),
        (TaskSpec(container(), placement=Placement(platforms=(Platform(os="windows"),))), "Windows"),
        (TaskSpec(container(capability_add=("cap_net_admin",))), "cap_net_admin"),
        (TaskSpec(container(capability_add=("ALL",))), "ALL"),
        (TaskSpec(container(user="app:65536")), "65536"),
        (TaskSpec(container(groups=("70000",))), "70000"),
        (TaskSpec(container(post_start=(Hook(("a",), user="70000"),))), "70000"),
        (TaskSpec(container(secrets=(SecretReference("", "key", FileTarget("key", uid="70000")),))), "70000"),
        (TaskSpec(container(), fs_group="70000"), "fs_group"),
        (with_sidecar(container(), capability_add=("SYS_ADMIN",)), "SYS_ADMIN"),
        (with_sidecar(container(), user_namespace="host"), "opts out"),
    ],
)
def test_a_conflict_is_refused_only_with_a_user_namespace(task: TaskSpec, cause: str) -> None:
    (conflict,) = user_namespace_conflicts(task)
    assert cause in conflict
    assert messages(task, "auto") == [f"a user namespace cannot be combined with {conflict}"]
    assert messages(task, "host") == messages(task, "") == []


def test_what_works_in_a_user_namespace_is_accepted() -> None:
    main = container(user="65535:web", capability_add=("CAP_CHOWN", "net_bind_service", "SYS_PTRACE"))
    assert messages(with_sidecar(main, user_namespace="auto", layer_limit_bytes=16 << 20), "auto") == []


def test_a_sidecar_cannot_have_a_user_namespace_alone() -> None:
    task = with_sidecar(container(), user_namespace="auto")
    assert messages(task, "") == ["sidecar side: it cannot have its own user namespace"]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"user_namespace": "stack:shop"}, "invalid userns mode"),
        ({"layer_limit_bytes": (16 << 20) - 1}, "out of range"),
        ({"layer_limit_bytes": 9 << 40}, "out of range"),
        ({"layer_limit_bytes": -1}, "out of range"),
        ({"user_namespace": "auto", "user": "70000"}, "70000"),
    ],
)
def test_standalone_containers_have_the_same_rules(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        validate(StandaloneSpec(container_spec=container(**fields)))
