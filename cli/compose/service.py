"""Convert one entry of `services:` to a ServiceSpec."""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from pyswarm.cli.compose.containers.companions import companion_entries, companions_of
from pyswarm.cli.compose.containers.container import ContainerContext, container_of, labels_of
from pyswarm.cli.compose.containers.health import post_start_of
from pyswarm.cli.compose.containers.host_settings import hosts_of, string_or_list, sysctls_of
from pyswarm.cli.compose.containers.label_placeholders import expand_label_placeholders
from pyswarm.cli.compose.dependencies import dependencies_of
from pyswarm.cli.compose.deploy import deployment_of, with_failover_label
from pyswarm.cli.compose.document import failure, located
from pyswarm.cli.compose.endpoints import ports_of
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import CREDENTIAL_SPEC, LOGGING, SERVICE
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.routes import routes_of
from pyswarm.cli.compose.volumes import per_node_labels
from pyswarm.cli.flags.update_order import with_default_order
from pyswarm.common.rules.node_support.windows import credential_spec_of, parse_isolation
from pyswarm.common.specs.devices.gpu_reservations import with_gpus_reserved
from pyswarm.common.specs.port_access import with_wildcards_as_label
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.spec import ContainerSpec, EndpointSpec, LogDriver, ServiceSpec


class StackContext(ContainerContext, frozen=True):
    """Adds the names of the stack's `services`, and the `networks` of each service, by service name."""

    services: Collection[str]
    networks: Mapping[str, tuple[NetworkReference, ...]]


def service_of(service: Section, name: str, context: StackContext, warnings: Warnings) -> ServiceSpec:
    """Return the spec of the service that the file calls `name`. Raises InvalidStackFile."""
    service.check_keys(SERVICE, warnings)
    if not service.text("image"):
        remedy = "Write image: NAME[:TAG] of an image in a registry."
        if "build" in service.table.entries:
            remedy += " To build it on the cluster, deploy the project with `pyswarm up` instead."
        raise failure(service.location, f"{service.path} has no image", remedy)
    deployment = deployment_of(service, warnings)
    main = _main_container(service, context, warnings)
    companions = companions_of(service, main, context, warnings, has_one_task=_has_at_most_one_task(deployment))
    labels = with_failover_label(labels_of(service.section("deploy"), context.stack), service.section("deploy"))
    containers = [service, *(entry.section for entry in companion_entries(service))]
    task = replace(
        deployment.task_template,
        container_spec=main,
        companions=companions,
        # Without companions the name is unused, and setting it would exclude nodes that use Docker Engine.
        main_container=service.text("main_container") if companions else "",
        fs_group="" if service.get("fs_group") is None else str(service.integer("fs_group")),
        log_driver=_log_driver(service, warnings),
        networks=context.networks[name],
    )
    spec = replace(
        deployment,
        name=stack_service_name(context.stack, name),
        labels={**labels, **per_node_labels(containers, context.sources.volumes)},
        task_template=with_gpus_reserved(expand_label_placeholders(task, labels, service, warnings)),
        depends_on=dependencies_of(service, stack=context.stack, services=context.services, warnings=warnings),
        endpoint_spec=EndpointSpec(
            mode=deployment.endpoint_spec.mode,
            ports=ports_of(service, warnings),
            routes=routes_of(service, context.secrets, warnings),
        ),
    )
    spec = with_wildcards_as_label(spec)
    deploy = service.section("deploy")
    no_order = {key: deploy.section(key).get("order") is None for key in ("update_config", "rollback_config")}
    return with_default_order(spec, for_update=no_order["update_config"], for_rollback=no_order["rollback_config"])


def _main_container(service: Section, context: StackContext, warnings: Warnings) -> ContainerSpec:
    """Return the service's container, with the settings that apply to the whole task."""
    return replace(
        container_of(service, service.section("deploy").section("resources"), context, warnings),
        post_start=tuple(post_start_of(service, context.environment, warnings)),
        hostname=service.text("hostname"),
        stop_grace_period_seconds=service.duration("stop_grace_period", ContainerSpec().stop_grace_period_seconds),
        drain_delay_seconds=service.duration("drain_delay"),
        dns_servers=string_or_list(service, "dns"),
        dns_search=string_or_list(service, "dns_search"),
        dns_options=string_or_list(service, "dns_opt"),
        extra_hosts=hosts_of(service),
        sysctls=sysctls_of(service),
        isolation=parse_isolation(service.text("isolation")),
        credential_spec=_credential_spec(service.section("credential_spec"), warnings),
    )


def _credential_spec(section: Section, warnings: Warnings) -> str:
    section.check_keys(CREDENTIAL_SPEC, warnings)
    file, registry = section.text("file"), section.text("registry")
    with located(section.location, section.path):
        return credential_spec_of(file=file, registry=registry)


def _has_at_most_one_task(deployment: ServiceSpec) -> bool:
    mode = deployment.mode
    if mode.replicated_job is not None:
        return mode.replicated_job.total_completions <= 1
    if deployment.autoscale is not None:
        return deployment.autoscale.max_replicas <= 1
    return mode.replicated is not None and mode.replicated.replicas <= 1


def _log_driver(service: Section, warnings: Warnings) -> LogDriver:
    """Parse `logging:`. Spec validation checks the driver and its options. Raises InvalidStackFile."""
    section = service.checked_section("logging", LOGGING, warnings)
    return LogDriver(name=section.text("driver"), options=section.text_map("options"))
