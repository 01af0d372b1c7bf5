"""Keep a project from colliding with other stacks: its names before it is parsed, and its ports and routes afterwards.

The rules for names are in cli/compose/conventions/copies.py. A scoped user sees only the services of its own stacks,
so a port or host that another stack has is found only by the managers, who then refuse the deploy.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.client.networking.networks import NetworksClient
from pyswarm.cli.client.storage.stack_volumes import list_stack_volumes
from pyswarm.cli.compose.conventions.copies import as_preview, has_names_or_subnets, is_preview, within_scope
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.parse import StackFile
from pyswarm.cli.compose.trees import nodes_at
from pyswarm.cli.library.projects.container_labels import ContainerLabels
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.rules.storage.host_data import may_hold_data
from pyswarm.common.rules.storage.mount_claims import claims_of, slot_values
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, Option, Remedy, ResourceExhausted
from pyswarm.proto.model.objects import STACK_LABEL, Service
from pyswarm.proto.model.spec import PortConfig, ServiceSpec, mounts_of
from pyswarm.proto.model.users import DEFAULT_PORTS, PortRange, UserSpec
from pyswarm.proto.v1 import users_pb2

_REPLACED_NAME: Final = "instead-of-{}"
"""The name of a preview's port that got another number. It lets a later deploy find that number again."""


async def with_own_names(client: ControlClient, project: Project, *, is_isolated: bool = False) -> Project:
    """Apply `as_preview` and `within_scope`, given what the stack already uses. Raises InvalidStackFile, SwarmError."""
    if not is_preview(project) and not has_names_or_subnets(project):
        return project
    templates = [row.service.spec.task_template for row in await client.services(stack=project.name)]
    in_use = {("volumes", mount.source) for template in templates for mount in mounts_of(template)}
    in_use |= {("volumes", volume.name) for volume in await list_stack_volumes(client, project.name)}
    for network in (await NetworksClient.beside(client).networks()).networks:
        if network.spec.labels.get(STACK_LABEL) == project.name:
            in_use |= {("networks", network.spec.name), *(("subnets", item.subnet) for item in network.spec.subnets)}
    return within_scope(as_preview(project, in_use, is_isolated=is_isolated), await _current_user(client), in_use)


async def container_labels(
    client: ControlClient, project: Project, deployed: Mapping[str, ServiceSpec]
) -> ContainerLabels:
    """Raises InvalidStackFile, SwarmError."""
    has_names = any(nodes_at(project.tree, "services.*.container_name"))
    user = await _current_user(client) if has_names else None
    return ContainerLabels(project, deployed, is_scoped=user is not None and user.is_scoped)


async def check_own_data(client: ControlClient, project: Project, specs: Sequence[ServiceSpec]) -> None:
    """Apply `check_leaves_data` to a preview. Raises SwarmError."""
    if is_preview(project) and _written_storage(specs):
        services = [row.service for row in await client.services()]
        check_leaves_data(specs, services, preview=project.name, main=project.default_name)


def check_leaves_data(specs: Sequence[ServiceSpec], services: Sequence[Service], *, preview: str, main: str) -> None:
    """Raise FailedPrecondition if a preview would begin to write what the main project writes (pure)."""
    of_main, deployed = (_written_storage([s.spec for s in services if s.stack == name]) for name in (main, preview))
    shared = {label for key, label in _written_storage(specs).items() if key in of_main and key not in deployed}
    if shared:
        raise FailedPrecondition(
            f"preview {preview} would write the data of project {main}: {', '.join(sorted(shared))}",
            remedy=Remedy(
                "In an override file (-f), give the preview other storage, or mount this read-only. To share it on "
                f"purpose, deploy a project of its own: set COMPOSE_PROJECT_NAME={preview} instead of ",
                Option("--name"),
                ".",
            ),
        )


def _written_storage(specs: Sequence[ServiceSpec]) -> dict[str, str]:
    """Return the names in messages, by the claims' keys. A global service's paths serve its node."""
    claims = (
        claim
        for spec in specs
        if not spec.mode.is_per_node
        for claim in claims_of(mounts_of(spec.task_template), slot_values(spec.name))
    )
    return {claim.key: claim.label for claim in claims if not claim.host_path or may_hold_data(claim.host_path)}


async def with_free_ports(
    client: ControlClient, project: Project, stack: StackFile, *, is_isolated: bool = False
) -> StackFile:
    """Apply `assign_ports` to a parsed project, and check a preview's routes. Raises SwarmError."""
    endpoints = [spec.endpoint_spec for spec in stack.services]
    ports = [port for endpoint in endpoints for port in endpoint.ports]
    may_collide = is_preview(project) and (ports or any(endpoint.routes for endpoint in endpoints))
    if not may_collide and all(port.published_port for port in ports):
        return stack

    services = [row.service for row in await client.services()]
    user = await _current_user(client)
    if is_preview(project) and not is_isolated:
        check_hosts(stack.services, services, project.name)

    allowed = user.allowed_ports if user is not None and user.is_scoped else ()
    specs = assign_ports(stack.services, services, stack=project.name, allowed=allowed, may_move=is_preview(project))
    return replace(stack, services=specs)


def assign_ports(
    specs: Sequence[ServiceSpec],
    services: Sequence[Service],
    *,
    stack: str,
    allowed: Sequence[PortRange],
    may_move: bool,
) -> tuple[ServiceSpec, ...]:
    """Return `specs` with a free number for each port that needs one, given the cluster's `services` (pure).

    `allowed` are a scoped user's ports: the managers and nodes would choose from others. With `may_move`, a number that
    is taken or not allowed is replaced too. A port keeps the number that it got before. Raises ResourceExhausted.
    """
    numbers = _PortNumbers(specs, services, stack=stack, allowed=allowed)

    def assigned(spec: ServiceSpec, port: PortConfig) -> PortConfig:
        if port.published_port:
            return numbers.keep_or_move(spec.name, port) if may_move else port
        return numbers.choose(spec.name, port) if allowed else port

    with_numbers = []
    for spec in specs:
        ports = tuple(assigned(spec, port) for port in spec.endpoint_spec.ports)
        with_numbers.append(replace(spec, endpoint_spec=replace(spec.endpoint_spec, ports=ports)))
    return tuple(with_numbers)


class _PortNumbers:
    """Hands out the published ports of one deploy. The arguments are those of `assign_ports`."""

    def __init__(
        self, specs: Sequence[ServiceSpec], services: Sequence[Service], *, stack: str, allowed: Sequence[PortRange]
    ) -> None:
        own = [service for service in services if service.stack == stack]
        others = [service for service in services if service.stack != stack]
        self._deployed = {service.spec.name: service for service in own}
        self._allowed = allowed
        self._ranges = allowed or DEFAULT_PORTS

        self._taken = {port.published_port for service in others for port in _ports_of(service)}
        self._requested = {port.published_port for spec in specs for port in spec.endpoint_spec.ports}
        self._assigned: set[tuple[int, str]] = set()

        # The stack's own numbers are not free either: a later port of this deploy may get one back.
        held = {port.published_port for service in own for port in service.ports}
        reserved = self._taken | self._requested | held
        candidates = (number for ports in self._ranges for number in range(ports.first, ports.last + 1))
        self._free = (number for number in candidates if number not in reserved)

    def keep_or_move(self, service: str, port: PortConfig) -> PortConfig:
        """For a port with a number. One that has moved stays there, even if its own number is usable again."""
        moved = replace(port, name=_REPLACED_NAME.format(port.published_port))
        has_moved_before = bool(self._earlier_number(service, moved))
        if not has_moved_before and self._is_usable(port.published_port):
            return port
        return self.choose(service, moved)

    def choose(self, service: str, port: PortConfig) -> PortConfig:
        """Return the port with its earlier number, or else with the first free one. Raises ResourceExhausted."""
        number = self._earlier_number(service, port) or next(self._free, 0)
        if not number:
            raise ResourceExhausted(
                f"service {service}: no port in {', '.join(map(str, self._ranges))} is free",
                remedy="Take down a preview that is no longer needed, or ask an admin for more ports: "
                "`pyswarm user update --ports`.",
            )
        self._assigned.add((number, port.protocol))
        return replace(port, published_port=number)

    def _earlier_number(self, service: str, port: PortConfig) -> int:
        """Return the number that this port has in the deployed service if it can keep it, or else 0."""
        for number in _earlier_numbers(self._deployed.get(service), port):
            is_for_another_port = number in self._requested or (number, port.protocol) in self._assigned
            if number and self._is_usable(number) and not is_for_another_port:
                return number
        return 0

    def _is_usable(self, number: int) -> bool:
        is_allowed = not self._allowed or any(number in ports for ports in self._allowed)
        return is_allowed and number not in self._taken


def check_hosts(specs: Sequence[ServiceSpec], services: Sequence[Service], stack: str) -> None:
    """Raise AlreadyExists if a preview routes a host that another stack has (pure)."""
    holders = {
        route.host: service
        for service in services
        if service.stack != stack
        for route in service.spec.endpoint_spec.routes
    }
    for spec in specs:
        for host in (route.host for route in spec.endpoint_spec.routes if route.host in holders):
            domain = host.removeprefix("*.") or "example.com"
            raise AlreadyExists(
                f"preview {stack} cannot route host {host or '*'}: service {holders[host].spec.name} has it",
                remedy="Give each copy a host of its own, for example in an override file for previews (-f): "
                f"${{COMPOSE_PROJECT_NAME}}.{domain} becomes {stack}.{domain}.",
            )


def _ports_of(service: Service) -> Sequence[PortConfig]:
    """A service on the host network has no allocated ports, but listens on those of its spec."""
    return service.ports or service.spec.endpoint_spec.ports


def _earlier_numbers(service: Service | None, port: PortConfig) -> Iterator[int]:
    for old in service.ports if service is not None else ():
        if (old.name, old.target_port, old.protocol) == (port.name, port.target_port, port.protocol):
            yield old.published_port


async def _current_user(client: ControlClient) -> UserSpec | None:
    """Return None for root on a node."""
    stub = service_stub(client.channel, users_pb2, "Users")
    response = await stub.WhoAmI(users_pb2.WhoAmIRequest(), timeout=CALL_TIMEOUT_SECONDS)
    return from_message(response.user.spec, UserSpec) if response.HasField("user") else None
