"""Parse a `ServiceSpec` from Docker's JSON. validation/specs.py validates the result.

Omitted fields get Docker's defaults, and pyswarm-only fields get pyswarm's.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.docker_api.cluster.service_json import PORT_CONFIG
from pyswarm.common.docker_api.cluster.template_json import RESTART_POLICY
from pyswarm.common.docker_api.field_tables import from_json
from pyswarm.common.docker_api.shown_ids import built_in_id
from pyswarm.common.specs.constraint import label_preferences
from pyswarm.engine.docker_json.read_container import read_container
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
    is_private_protocol,
    split_bound_protocol,
)
from pyswarm.proto.model.states import FailureAction, UpdateOrder, keywords

_BUILT_IN: Final = {built_in_id(name): name for name in BUILT_IN}
"""Clients look up a network before they use it, and each node shows these under its own ids."""

_FAILURE_ACTIONS: Final = {word: action for word, action in keywords(FailureAction).items() if word != "retry"}
_RUNTIMES: Final = {"container": None}


def read_service(body: RecordingObject) -> ServiceSpec:
    """Raises InvalidArgument naming the field that is malformed or not supported."""
    template = _template(body.inner("TaskTemplate"))
    endpoint = body.inner("EndpointSpec")
    return ServiceSpec(
        name=body.text("Name"),
        labels=body.text_map("Labels"),
        # Clients before API 1.25 put the networks outside the task template.
        task_template=replace(template, networks=template.networks or _networks(body)),
        mode=_mode(body.inner("Mode")),
        update_config=_update(body.inner("UpdateConfig")),
        rollback_config=_update(body.inner("RollbackConfig")),
        endpoint_spec=EndpointSpec(endpoint.text("Mode").lower() or "vip", tuple(map(_port, endpoint.each("Ports")))),
    )


def _template(body: RecordingObject) -> TaskSpec:
    body.choice("Runtime", _RUNTIMES, None)
    for name in ("PluginSpec", "NetworkAttachmentSpec"):
        if name in body:
            raise body.unsupported(name, "Only container services are supported: set ContainerSpec.")
    container = read_container(body.inner("ContainerSpec"))
    resources, log = body.inner("Resources"), body.inner("LogDriver")
    if (swappiness := resources.integer_or("MemorySwappiness", -1)) != -1:
        container = replace(container, tuning=Tuning(swappiness=str(swappiness)))
    return TaskSpec(
        container_spec=container,
        resources=ResourceRequirements(
            replace(_resources(resources.inner("Limits")), swap_bytes=resources.integer("SwapBytes")),
            _resources(resources.inner("Reservations")),
        ),
        restart_policy=from_json(body.inner("RestartPolicy"), RestartPolicy(), RESTART_POLICY),
        placement=_placement(body.inner("Placement")),
        force_update=body.integer("ForceUpdate"),
        log_driver=LogDriver(log.text("Name"), log.text_map("Options")),
        networks=_networks(body),
    )


def _resources(body: RecordingObject) -> Resources:
    pids = body.integer("Pids")
    return Resources(
        nano_cpus=body.integer("NanoCPUs"),
        memory_bytes=body.integer("MemoryBytes"),
        pids=PIDS_MAX if pids == -1 else pids,
        generic=tuple(map(_generic, body.each("GenericResources"))),
    )


def _generic(body: RecordingObject) -> GenericResource:
    if (named := body.inner("NamedResourceSpec")).is_given:
        return GenericResource(named.text("Kind"), name=named.text("Value"))
    discrete = body.inner("DiscreteResourceSpec")
    return GenericResource(discrete.text("Kind"), discrete.integer("Value"))


def spread_descriptors(placement: RecordingObject) -> list[str]:
    return [entry.inner("Spread").text("SpreadDescriptor") for entry in placement.each("Preferences")]


def _placement(body: RecordingObject) -> Placement:
    return Placement(
        constraints=body.texts("Constraints"),
        preferences=label_preferences(spread_descriptors(body)),
        max_replicas=body.integer("MaxReplicas"),
        platforms=tuple(Platform(p.text("Architecture"), p.text("OS")) for p in body.each("Platforms")),
    )


def _networks(body: RecordingObject) -> tuple[NetworkReference, ...]:
    """The managers resolve a network by either name or id."""
    return tuple(
        NetworkReference(
            "", _BUILT_IN.get(target := net.text("Target"), target), net.texts("Aliases"), net.text_map("DriverOpts")
        )
        for net in body.each("Networks")
    )


def _mode(body: RecordingObject) -> ServiceMode:
    replicated, job = body.inner("Replicated"), body.inner("ReplicatedJob")
    limit = job.integer_or("MaxConcurrent", 1)
    mode = ServiceMode(
        replicated=ReplicatedMode(replicated.integer_or("Replicas", 1)) if replicated.is_given else None,
        global_mode=GlobalMode() if body.inner("Global").is_given else None,
        replicated_job=ReplicatedJob(limit, job.integer_or("TotalCompletions", limit)) if job.is_given else None,
        global_job=GlobalJob() if body.inner("GlobalJob").is_given else None,
    )
    return mode if mode.count else ServiceMode(replicated=ReplicatedMode())


def _update(body: RecordingObject) -> UpdateConfig:
    default = UpdateConfig()
    if not body.is_given:
        return default
    return UpdateConfig(
        parallelism=body.integer("Parallelism"),
        delay_seconds=body.seconds("Delay"),
        failure_action=body.choice("FailureAction", _FAILURE_ACTIONS, default.failure_action),
        monitor_seconds=body.seconds("Monitor") or default.monitor_seconds,
        max_failure_ratio=body.fraction("MaxFailureRatio"),
        order=body.choice("Order", keywords(UpdateOrder), default.order),
    )


def _port(body: RecordingObject) -> PortConfig:
    bound_protocol = body.text("Protocol").lower() or "tcp"
    protocol, host_ip = split_bound_protocol(bound_protocol)
    port = PortConfig(protocol=protocol, host_ip=host_ip, is_private=is_private_protocol(bound_protocol))
    return from_json(body, port, PORT_CONFIG)
