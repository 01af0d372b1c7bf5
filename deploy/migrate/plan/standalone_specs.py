"""Translate one of Docker's standalone containers into one of pyswarm's, on the same machine (pure)."""

from collections.abc import Iterator

from msgspec.structs import replace

from pyswarm.common.docker_api.container_body.endpoints import endpoint_of
from pyswarm.deploy.migrate.plan.compose_containers import ComposeContainer, original_name, project_containers
from pyswarm.deploy.migrate.plan.container_specs import (
    check_movable,
    check_port_addresses,
    create_request,
    translate_mounts,
)
from pyswarm.deploy.migrate.plan.records import Host, Project, Standalone, Volume
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import OF_CONTAINER
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, NetworkSpec
from pyswarm.proto.model.standalone import StandaloneEndpoint, StandaloneRestartPolicy, StandaloneSpec
from pyswarm.worker.standalone.config import with_ids
from pyswarm.worker.standalone.validation import validate


def translate_container(project: Project, host: Host) -> tuple[Standalone, list[Volume]]:
    """Return the same spec before and after `switch` has stopped the container. Raises InvalidArgument."""
    (container,) = project_containers(project)
    check_movable(project, host, container)
    spec = create_request(project, container, host, is_scaled=False)
    if spec.auto_remove:
        raise InvalidArgument(
            "it was started with --rm, so stopping it would delete it",
            remedy="Wait until it has ended, or run it again without --rm.",
        )
    check_port_addresses(spec, container)
    mounts, volumes = translate_mounts(project, host, project.name, [container], spec.container_spec.mounts)
    spec = replace(
        spec,
        container_spec=replace(spec.container_spec, mounts=mounts),
        restart=StandaloneRestartPolicy(container.policy, container.max_attempts),
        endpoints=tuple(_endpoints(container, spec, host)) or spec.endpoints,
        volumes_from=(),
        as_sent="",
    )
    spec = with_ids(spec, lambda reference: _standalone_name(reference, host))
    for link in (link for endpoint in spec.endpoints if endpoint.network == BRIDGE for link in endpoint.links):
        _standalone_name(link.partition(":")[0], host)
    validate(spec)
    standalone = Standalone(
        machine=host.name,
        spec=spec,
        image_id=container.inspect.text("Image"),
        created=container.inspect.text("Created"),
        local_networks=tuple(_local_networks(spec, host)),
    )
    return standalone, volumes


def linked_containers(container: ComposeContainer, host: Host) -> Iterator[str]:
    """Yield the names of the containers that it has links to, or whose namespaces it shares."""
    settings = container.inspect.inner("HostConfig")
    modes = (settings.text(name) for name in ("NetworkMode", "PidMode", "IpcMode"))
    references = [mode.removeprefix(OF_CONTAINER) for mode in modes if mode.startswith(OF_CONTAINER)]
    references += (link.partition(":")[0].removeprefix("/") for link in settings.texts("Links"))
    return (other.name for reference in references for _, other in _find(reference, host))


def _endpoints(container: ComposeContainer, request: StandaloneSpec, host: Host) -> Iterator[StandaloneEndpoint]:
    """Docker reports an address on an overlay network as fixed even if it has chosen it, so none of those is kept."""
    bridges = {n.text("Name") for n in host.networks if (n.text("Driver"), n.text("Scope")) == (BRIDGE, "local")}
    first = request.endpoints[0]
    for name in sorted(container.endpoints, key=lambda name: (name != first.network, name)):
        endpoint = endpoint_of(name, container.endpoints[name])
        links = (link.partition(":") for link in (*endpoint.links, *(first.links if name == first.network else ())))
        yield StandaloneEndpoint(
            network=name,
            aliases=tuple(sorted(set(map(original_name, endpoint.aliases)) - {container.id[:12], container.name})),
            address=endpoint.address if name in bridges else "",
            links=tuple(sorted({f"{original_name(target)}:{alias}" for target, _, alias in links})),
        )


def _local_networks(spec: StandaloneSpec, host: Host) -> Iterator[NetworkSpec]:
    """A bridge network stays one, unless services use it or it must keep its subnet, to which Docker has a route."""
    overlays = {
        name
        for project in host.projects
        for container in project_containers(project)
        for name in (container.fixed_addresses if project.is_standalone else container.endpoints)
    }
    names = {endpoint.network for endpoint in spec.endpoints} - overlays - set(BUILT_IN)
    for network in host.networks:
        if network.text("Name") in names and (network.text("Driver"), network.text("Scope")) == (BRIDGE, "local"):
            options = {key: value for key, value in network.text_map("Options").items() if key.endswith(".enable_icc")}
            internal, ipv6 = network.flag("Internal"), network.flag("EnableIPv6")
            yield NetworkSpec(name=network.text("Name"), driver=BRIDGE, options=options, internal=internal, ipv6=ipv6)


def _standalone_name(reference: str, host: Host) -> str:
    for project, container in _find(reference, host):
        if project.is_standalone:
            return container.name
    raise InvalidArgument(
        f"it has a link to {reference}, or shares its namespace, and that is not a standalone container",
        remedy="Connect the two through a network instead.",
    )


def _find(reference: str, host: Host) -> list[tuple[Project, ComposeContainer]]:
    containers = [(project, container) for project in host.projects for container in project_containers(project)]
    named = [pair for pair in containers if pair[1].name == original_name(reference)]
    return named or [pair for pair in containers if pair[1].id.startswith(reference)]
