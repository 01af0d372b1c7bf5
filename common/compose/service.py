"""One entry of `services:` → a ServiceSpec."""

from collections.abc import Collection, Mapping

from msgspec import Struct

from pyswarm.common.compose.dependencies import dependencies_of
from pyswarm.common.compose.deploy import deployment_of
from pyswarm.common.compose.document import failure
from pyswarm.common.compose.endpoints import ports_of
from pyswarm.common.compose.health import check_of, pre_stop_of
from pyswarm.common.compose.host_settings import (
    hosts_of,
    one_or_many,
    sysctls_of,
    ulimits_of,
)
from pyswarm.common.compose.known_keys import LOGGING, SERVICE
from pyswarm.common.compose.label_placeholders import with_labels_filled_in
from pyswarm.common.compose.mounts import MountSources, mounts_of
from pyswarm.common.compose.privileges import with_privileges
from pyswarm.common.compose.reader import Section
from pyswarm.common.compose.secrets_configs import DeclaredPayloads, configs_used, secrets_used
from pyswarm.common.compose.variables import ReadText, variables_of
from pyswarm.common.specs.gpu_reservations import with_gpus_reserved
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ContainerSpec, EndpointSpec, LogDriver, ServiceSpec, TaskSpec


class StackContext(Struct, frozen=True):
    """What a service's entry refers to.

    `services` are the names of all entries; `environment` gives values to variables that the file passes through
    without one; `secrets` and `configs` are those that the file lists; `sources` is what it can mount; `read_text`
    reads the files of variables that it names; `networks` are those that each entry is on.
    """

    stack: str
    services: Collection[str]
    environment: Mapping[str, str]
    secrets: DeclaredPayloads
    configs: DeclaredPayloads
    sources: MountSources
    read_text: ReadText
    networks: Mapping[str, tuple[NetworkReference, ...]]


def service_of(service: Section, name: str, context: StackContext) -> tuple[ServiceSpec, list[str]]:
    """Return the spec of the service that the file calls `name`, and warnings. Raises InvalidStackFile."""
    warnings: list[str] = []
    service.check_keys(SERVICE, warnings)
    if not service.text("image"):
        raise failure(
            service.location, f"{service.path} has no image", "Write image: NAME[:TAG] of an image in a registry."
        )
    deployment = deployment_of(service, warnings)
    container = ContainerSpec(
        image=service.text("image"),
        command=service.words("entrypoint"),
        args=service.words("command"),
        env=variables_of(service, context.environment, context.read_text, warnings),
        dir=service.text("working_dir"),
        user=service.text("user"),
        hostname=service.text("hostname"),
        labels=_labels(service, context.stack),
        mounts=mounts_of(service, context.sources, warnings),
        stop_signal=service.text("stop_signal"),
        stop_grace_period_seconds=service.duration("stop_grace_period", ContainerSpec().stop_grace_period_seconds),
        capability_add=service.texts("cap_add"),
        capability_drop=service.texts("cap_drop"),
        read_only=service.flag("read_only"),
        init=service.flag("init"),
        tty=service.flag("tty"),
        open_stdin=service.flag("stdin_open"),
        oom_score_adj=service.integer("oom_score_adj", least=-1000),
        secrets=secrets_used(service, context.secrets, warnings),
        configs=configs_used(service, context.configs, warnings),
        healthcheck=check_of(service, "healthcheck", warnings),
        readiness=check_of(service, "readiness", warnings),
        pre_stop=pre_stop_of(service, warnings),
        drain_delay_seconds=service.duration("drain_delay"),
        dns_servers=one_or_many(service, "dns"),
        dns_search=one_or_many(service, "dns_search"),
        dns_options=service.texts("dns_opt"),
        extra_hosts=hosts_of(service),
        sysctls=sysctls_of(service),
        ulimits=ulimits_of(service, warnings),
        groups=service.texts("group_add"),
    )
    labels = _labels(service.section("deploy"), context.stack)
    container = with_labels_filled_in(container, labels, service, warnings)
    spec = ServiceSpec(
        name=f"{context.stack}_{name}",
        labels=labels,
        task_template=with_gpus_reserved(
            TaskSpec(
                container_spec=with_privileges(container, service, context.read_text, warnings),
                resources=deployment.resources,
                restart_policy=deployment.restart_policy,
                placement=deployment.placement,
                log_driver=_log_driver(service, warnings),
                networks=context.networks[name],
            )
        ),
        mode=deployment.mode,
        update_config=deployment.update_config,
        rollback_config=deployment.rollback_config,
        move_config=deployment.move_config,
        schedule=deployment.schedule,
        volume_policy=deployment.volume_policy,
        autoscale=deployment.autoscale,
        depends_on=dependencies_of(service, stack=context.stack, services=context.services, warnings=warnings),
        endpoint_spec=EndpointSpec(mode=deployment.endpoint_mode, ports=ports_of(service, warnings)),
    )
    return spec, warnings


def _labels(section: Section, stack: str) -> dict[str, str]:
    labels = {name: value or "" for name, value, _ in section.pairs("labels")}
    return {**labels, STACK_LABEL: stack}


def _log_driver(service: Section, warnings: list[str]) -> LogDriver:
    """Parse `logging:`. Spec validation checks the driver and its options. Raises InvalidStackFile."""
    section = service.section("logging")
    section.check_keys(LOGGING, warnings)
    options = {}
    for name, value, location in section.pairs("options"):
        if value is None:
            raise failure(location, f"{section.name('options')}.{name} has no value", "Write NAME: VALUE.")
        options[name] = value
    return LogDriver(name=section.text("driver"), options=options)
