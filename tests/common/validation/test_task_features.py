"""Companions, task volumes, secret variables, task names and stable slots are validated for every client."""

from typing import Any

import pytest
from msgspec.structs import replace

from pyswarm.common.validation.specs import service_problems
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import Confinement, Tuning
from pyswarm.proto.model.networks import NetworkReference, PortMapping
from pyswarm.proto.model.resources import ResourceRequirements, Resources
from pyswarm.proto.model.spec import (
    Companion,
    ContainerSpec,
    FileTarget,
    GlobalMode,
    HealthConfig,
    Mount,
    MoveConfig,
    ReplicatedMode,
    SecretReference,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.proto.model.states import CompanionKind, MountType, StableSlots, UpdateOrder
from pyswarm.worker.standalone.validation import validate as validate_standalone

GLOBAL = ServiceMode(global_mode=GlobalMode())
START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST)
LOGS = Mount(MountType.TASK, "logs", "/logs")
IN_MEMORY = replace(LOGS, in_memory=True, tmpfs_size_bytes=1024)
PASSWORD = SecretReference(secret_name="key", variable="PASSWORD")
LONG_DOMAIN = ".".join(["a" * 30] * 3)


def container(**fields: Any) -> ContainerSpec:
    return ContainerSpec(**{"image": "a:1", **fields})


def service(main: ContainerSpec | None = None, **fields: Any) -> ServiceSpec:
    task = TaskSpec(container_spec=main or container(), **fields)
    return ServiceSpec(name="web", task_template=task, mode=ServiceMode(replicated=ReplicatedMode()))


def sidecar(name: str = "side", **fields: Any) -> Companion:
    return Companion(name, CompanionKind.SIDECAR, container(**fields))


def init(**fields: Any) -> Companion:
    return Companion("first", CompanionKind.INIT, container(**fields))


def with_companions(*companions: Companion) -> ServiceSpec:
    return service(companions=companions)


def with_mount(**fields: Any) -> ServiceSpec:
    return service(container(mounts=(replace(LOGS, **fields),)))


def on_network(name: str = "net", **fields: Any) -> ServiceSpec:
    return service(networks=(NetworkReference(network_name=name, **fields),))


def stable(**fields: Any) -> ServiceSpec:
    return replace(service(), stable_slots=StableSlots.ORDERED, **fields)


@pytest.mark.parametrize(
    "spec",
    [
        with_companions(*(sidecar(f"{number:063}") for number in range(16))),
        with_companions(init(healthcheck=HealthConfig(test=("NONE",))), sidecar(pre_stop=("a",), mounts=(LOGS,))),
        service(companions=(sidecar("main"),), main_container="web", fs_group="0"),
        service(container(secrets=(PASSWORD, replace(PASSWORD, variable="a.b")), domainname=LONG_DOMAIN)),
        with_mount(source="a", in_memory=True, tmpfs_size_bytes=1024, subpath="x", create_subpath=True),
        on_network(task_aliases=("db-{{ .Task.Ordinal }}.db",), port_map=(PortMapping(1, 2), PortMapping(1, 3, "udp"))),
        service(container(mounts=(LOGS,)), companions=(sidecar(mounts=(IN_MEMORY,)),)),
        stable(),
    ],
)
def test_a_valid_spec_has_no_problems(spec: ServiceSpec) -> None:
    assert list(service_problems(spec)) == []


INVALID = {
    "too many init containers and sidecars: 17": with_companions(*(sidecar(f"s{number}") for number in range(17))),
    "two containers are named side": with_companions(sidecar(), sidecar()),
    "two containers are named main": with_companions(sidecar("main")),
    "invalid container name '../a'": with_companions(sidecar("../a")),
    "invalid container name ''": with_companions(sidecar("")),
    "invalid container name 'a b'": service(main_container="a b"),
    "container side: its kind is not set": with_companions(replace(sidecar(), kind=CompanionKind.UNSET)),
    "sidecar side: the image is missing": with_companions(sidecar(image="")),
    "sidecar side: a mount may not have the target /proc": with_companions(
        sidecar(mounts=(replace(LOGS, target="/proc"),))
    ),
    "sidecar side: invalid CPU shares": with_companions(sidecar(tuning=Tuning(cpu_shares=-1))),
    "sidecar side: the memory limit is too small": with_companions(
        replace(sidecar(), resources=ResourceRequirements(limits=Resources(memory_bytes=1)))
    ),
    "cannot join the namespace": with_companions(sidecar(confinement=Confinement(pid_namespace="container:a"))),
    "its own hostname": with_companions(sidecar(hostname="a")),
    "its own DNS settings": with_companions(sidecar(dns_search=("a",))),
    "its own sysctls": with_companions(sidecar(sysctls={"net.core.somaxconn": "1"})),
    "its own stop grace period": with_companions(sidecar(stop_grace_period_seconds=1)),
    "its own size of /dev/shm": with_companions(sidecar(confinement=Confinement(shm_size_bytes=1))),
    "its own UTS mode": with_companions(sidecar(confinement=Confinement(uts_namespace="host"))),
    "cannot have a health check": with_companions(init(healthcheck=HealthConfig(test=("TCP", "80")))),
    "cannot have a readiness check": with_companions(init(readiness=HealthConfig(test=("TCP", "80")))),
    "cannot have a pre-stop hook": with_companions(init(pre_stop=("a",))),
    "invalid fs_group 'staff'": service(fs_group="staff"),
    "invalid fs_group '4294967295'": service(fs_group="4294967295"),
    "has an invalid name '../a'": with_mount(source="../a"),
    "only enforced in memory": with_mount(tmpfs_size_bytes=1),
    "cannot be exclusive": with_mount(exclusive=True),
    "create_subpath but no subpath": with_mount(create_subpath=True),
    "subpath must be a relative path": with_mount(subpath="../a"),
    "has options of a task mount": with_mount(type=MountType.VOLUME, in_memory=True),
    "logs has different sizes": service(
        container(mounts=(IN_MEMORY,)), companions=(sidecar(mounts=(replace(IN_MEMORY, tmpfs_size_bytes=1),)),)
    ),
    "invalid variable name 'A=B'": service(container(secrets=(replace(PASSWORD, variable="A=B"),))),
    "PASSWORD comes from a secret and is also set": service(container(env=("PASSWORD=a",), secrets=(PASSWORD,))),
    "comes from a secret and is also set": service(container(secrets=(PASSWORD, PASSWORD))),
    "has the settings of a file": service(container(secrets=(replace(PASSWORD, file=FileTarget(in_place=True)),))),
    "invalid domain name": service(container(domainname=".".join([LONG_DOMAIN] * 3))),
    "'{{.Task.Slot}}' is not a valid DNS name": on_network(ready_aliases=("{{.Task.Slot}}",)),
    "'a b' is not a valid DNS name": on_network(task_aliases=('{{if eq .Task.Ordinal "0"}}a b{{end}}',)),
    "the alias a would resolve": on_network(aliases=("a",), task_aliases=('{{if eq .Task.Ordinal "0"}}a{{end}}',)),
    "'a {{.Task.Slot}}' is not a valid DNS name": on_network(task_aliases=("a {{.Task.Slot}}",)),
    "placeholder that is not supported there": on_network(task_aliases=("{{.Task.Address}}",)),
    "the alias db would resolve in two ways": on_network(aliases=("DB",), ready_aliases=("db",)),
    "too many aliases on one network: 258": on_network(aliases=("a",) * 129, task_aliases=("b",) * 129),
    "a port is out of range": on_network(port_map=(PortMapping(0, 80),)),
    "unknown protocol 'sctp'": on_network(port_map=(PortMapping(1, 2, "sctp"),)),
    "port 1 is mapped twice": on_network(port_map=(PortMapping(1, 2), PortMapping(1, 3))),
    "too many mapped ports": on_network(port_map=tuple(PortMapping(port, 1) for port in range(1, 258))),
    "network host has no DNS": on_network("host", task_aliases=("a",)),
    "network bridge does not support a port map": on_network("bridge", port_map=(PortMapping(1, 2),)),
    "has no value in a global service": replace(on_network(task_aliases=("a{{.Task.Ordinal}}",)), mode=GLOBAL),
    "stable slots need a replicated service": stable(mode=GLOBAL),
    "the update order cannot be start-first": stable(update_config=START_FIRST),
    "the rollback order cannot be start-first": stable(rollback_config=START_FIRST),
    "the move order cannot be start-first": stable(move_config=MoveConfig(order=UpdateOrder.START_FIRST)),
}


@pytest.mark.parametrize("message", INVALID)
def test_an_invalid_spec_has_that_one_problem(message: str) -> None:
    (problem,) = set(service_problems(INVALID[message]))
    assert message in problem.message
    assert problem.remedy


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"mounts": (LOGS,)}, "task volumes are only supported for services"),
        ({"expand_variables": True}, "only supported for services"),
        ({"run_as_non_root": True}, "only supported for services"),
        ({"domainname": LONG_DOMAIN}, "invalid domain name"),
    ],
)
def test_a_standalone_container_cannot_have_what_needs_a_task(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        validate_standalone(StandaloneSpec(container_spec=container(**fields)))
