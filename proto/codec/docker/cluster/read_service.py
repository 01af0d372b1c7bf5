"""Parse a `ServiceSpec` from Docker's JSON. validate.py validates the result.

Omitted fields get Docker's defaults, and pyswarm-only fields get pyswarm's.
"""

from enum import IntEnum
from typing import Final, TypeVar

from msgspec.structs import replace

from pyswarm.proto.codec.docker.cluster.read_container import read_container
from pyswarm.proto.codec.docker.cluster.reading import Reading
from pyswarm.proto.codec.own_ids import built_in_id
from pyswarm.proto.model.confinement import Tuning
from pyswarm.proto.model.networks import BUILT_IN, NetworkReference
from pyswarm.proto.model.resources import PIDS_MAX, GenericResource, Platform, ResourceRequirements, Resources
from pyswarm.proto.model.spec import (
    EndpointSpec,
    GlobalJob,
    GlobalMode,
    LogDriver,
    Placement,
    PortConfig,
    ReplicatedJob,
    ReplicatedMode,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import PublishMode

E = TypeVar("E", bound=IntEnum)

_BUILT_IN: Final = {built_in_id(name): name for name in BUILT_IN}
"""Clients look a network up before they name it, and nodes show these under ids of their own."""

_RUNTIMES: Final = {"container": None}


def read_service(said: Reading) -> ServiceSpec:
    """Raises InvalidArgument naming the field that is malformed or not supported."""
    template = _template(said.inner("TaskTemplate"))
    endpoint = said.inner("EndpointSpec")
    return ServiceSpec(
        name=said.text("Name"),
        labels=said.text_map("Labels"),
        # Clients before API 1.25 name networks beside the template.
        task_template=replace(template, networks=template.networks or _networks(said)),
        mode=_mode(said.inner("Mode")),
        update_config=_update(said.inner("UpdateConfig")),
        rollback_config=_update(said.inner("RollbackConfig")),
        endpoint_spec=EndpointSpec(endpoint.text("Mode").lower() or "vip", tuple(map(_port, endpoint.each("Ports")))),
    )


def read_word(said: Reading, name: str, usual: E) -> E:
    """Return the value of an enumeration that Docker writes as `on-failure`."""
    return said.choice(name, {each.name.lower().replace("_", "-"): each for each in type(usual) if each}, usual)


def _template(said: Reading) -> TaskSpec:
    said.choice("Runtime", _RUNTIMES, None)
    for name in ("PluginSpec", "NetworkAttachmentSpec"):
        if name in said:
            raise said.refused(name, "A service runs containers: give a ContainerSpec.")
    container, resources, log = (
        read_container(said.inner("ContainerSpec")),
        said.inner("Resources"),
        said.inner("LogDriver"),
    )
    if (swappiness := resources.whole_or("MemorySwappiness", -1)) != -1:
        container = replace(container, tuning=Tuning(swappiness=str(swappiness)))
    return TaskSpec(
        container_spec=container,
        resources=ResourceRequirements(
            replace(_resources(resources.inner("Limits")), swap_bytes=resources.whole("SwapBytes")),
            _resources(resources.inner("Reservations")),
        ),
        restart_policy=_restart(said.inner("RestartPolicy")),
        placement=_placement(said.inner("Placement")),
        force_update=said.whole("ForceUpdate"),
        log_driver=LogDriver(log.text("Name"), log.text_map("Options")),
        networks=_networks(said),
    )


def _resources(said: Reading) -> Resources:
    pids = said.whole("Pids")
    return Resources(
        nano_cpus=said.whole("NanoCPUs"),
        memory_bytes=said.whole("MemoryBytes"),
        pids=PIDS_MAX if pids == -1 else pids,
        generic=tuple(map(_generic, said.each("GenericResources"))),
    )


def _generic(said: Reading) -> GenericResource:
    if (named := said.inner("NamedResourceSpec")).is_given:
        return GenericResource(named.text("Kind"), name=named.text("Value"))
    counted = said.inner("DiscreteResourceSpec")
    return GenericResource(counted.text("Kind"), counted.whole("Value"))


def _restart(said: Reading) -> RestartPolicy:
    usual = RestartPolicy()
    return RestartPolicy(
        condition=read_word(said, "Condition", usual.condition),
        delay_seconds=said.seconds("Delay", usual.delay_seconds),
        max_attempts=said.whole("MaxAttempts"),
        window_seconds=said.seconds("Window"),
    )


def _placement(said: Reading) -> Placement:
    return Placement(
        constraints=said.texts("Constraints"),
        preferences=tuple(each.inner("Spread").text("SpreadDescriptor") for each in said.each("Preferences")),
        max_replicas=said.whole("MaxReplicas"),
        platforms=tuple(Platform(each.text("Architecture"), each.text("OS")) for each in said.each("Platforms")),
    )


def _networks(said: Reading) -> tuple[NetworkReference, ...]:
    """The managers find a network by its name or id alike."""
    return tuple(
        NetworkReference(
            "", _BUILT_IN.get(target := each.text("Target"), target), each.texts("Aliases"), each.text_map("DriverOpts")
        )
        for each in said.each("Networks")
    )


def _mode(said: Reading) -> ServiceMode:
    replicated, job = said.inner("Replicated"), said.inner("ReplicatedJob")
    at_once = job.whole_or("MaxConcurrent", 1)
    mode = ServiceMode(
        replicated=ReplicatedMode(replicated.whole_or("Replicas", 1)) if replicated.is_given else None,
        global_mode=GlobalMode() if said.inner("Global").is_given else None,
        replicated_job=ReplicatedJob(at_once, job.whole_or("TotalCompletions", at_once)) if job.is_given else None,
        global_job=GlobalJob() if said.inner("GlobalJob").is_given else None,
    )
    return mode if mode.count else ServiceMode(replicated=ReplicatedMode())


def _update(said: Reading) -> UpdateConfig:
    usual = UpdateConfig()
    if not said.is_given:
        return usual
    return UpdateConfig(
        parallelism=said.whole("Parallelism"),
        delay_seconds=said.seconds("Delay"),
        failure_action=read_word(said, "FailureAction", usual.failure_action),
        monitor_seconds=said.seconds("Monitor") or usual.monitor_seconds,
        max_failure_ratio=said.fraction("MaxFailureRatio"),
        order=read_word(said, "Order", usual.order),
    )


def _port(said: Reading) -> PortConfig:
    return PortConfig(
        name=said.text("Name"),
        protocol=said.text("Protocol").lower() or "tcp",
        target_port=said.whole("TargetPort"),
        published_port=said.whole("PublishedPort"),
        publish_mode=read_word(said, "PublishMode", PublishMode.INGRESS),
    )
