"""Parse a project's tree into a stack, with Compose's meaning of each key.

docs/contributing/decisions/restart-defaults.md gives the reasons for the default restart policy and update settings.
"""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from pyswarm.cli.compose.containers.companions import map_container_tables
from pyswarm.cli.compose.containers.variables import ReadText
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.service_keys import as_stack_tree
from pyswarm.cli.compose.deploy import has_restart_setting
from pyswarm.cli.compose.document import Node, Sequence, Table, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.fixed_addresses import fixed_addresses
from pyswarm.cli.compose.parse import StackFile, parse_tree
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.secrets_configs import mode_of
from pyswarm.cli.compose.trees import services_of, text_node, with_entries
from pyswarm.common.rules.storage.mount_claims import has_writable_mount
from pyswarm.common.specs.inferred_settings import ORDER_LABEL, RESTART_LABEL, with_inferred
from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX, stack_service_name
from pyswarm.proto.errors import Option, Remedy
from pyswarm.proto.model.networks import HOST, NetworkSpec
from pyswarm.proto.model.spec import ServiceSpec, containers_of
from pyswarm.proto.model.states import FailureAction, PublishMode, RestartCondition, StartCondition, UpdateOrder

_READABLE_BY_ALL = 0o004


def stack_of_project(project: Project, read_text: ReadText, deployed: Mapping[str, ServiceSpec]) -> StackFile:
    """Return the project's stack, given its `deployed` services by name. Its warnings include the project's.

    Raises InvalidStackFile.
    """
    _check_services(project)
    warnings = Warnings()
    tree = as_stack_tree(_with_file_owners(project.tree, warnings), warnings)
    stack = parse_tree(
        tree,
        stack=project.name,
        environment=project.environment,
        read_text=read_text,
        folder=project.directory,
        shortens_names=True,
        unsets_variables=True,
    )
    dependencies = (dependency for spec in stack.services for dependency in spec.depends_on)
    awaited = {dependency.service for dependency in dependencies if dependency.condition is StartCondition.COMPLETED}
    addressed = _services_with_fixed_address(stack.networks, deployed)
    specs = (
        _with_compose_defaults(spec, service, is_awaited=spec.name in awaited, has_fixed_address=spec.name in addressed)
        for spec, service in zip(stack.services, services_of(tree).values(), strict=True)
    )
    return replace(stack, services=tuple(specs), warnings=(*project.warnings, *warnings.lines(), *stack.warnings))


def _check_services(project: Project) -> None:
    """Refuse what the parser would refuse too, but with the remedy for a project."""
    services = services_of(project.tree)
    if not services and project.inactive_services:
        remedy = Remedy("Activate one with ", Option("--profile", "NAME"), " or COMPOSE_PROFILES.")
        raise failure(project.tree.location, "no service is in an active profile", remedy)
    longest = max(services, key=len, default="")
    name, room = stack_service_name(project.name, longest), NAME_CHARACTERS_MAX - 1 - len(longest)
    if len(name) > NAME_CHARACTERS_MAX and room > 0:
        raise failure(
            services[longest].location,
            f"the service name {name} has more than the {NAME_CHARACTERS_MAX} characters that DNS allows",
            Remedy(f"Give the project a name of at most {room} characters, with ", Option("--name"), " or `name:`."),
        )


def _services_with_fixed_address(networks: Iterable[NetworkSpec], deployed: Mapping[str, ServiceSpec]) -> set[str]:
    """Return the names of the services whose container can have its `ipv4_address` if it updates stop-first.

    A service that already updates start-first on that network, as earlier releases deployed it, would gain nothing.
    """
    overlapping = {
        (spec.name, use.network_name)
        for spec in deployed.values()
        if spec.update_config.order is UpdateOrder.START_FIRST
        for use in spec.task_template.networks
    }
    reserved = {(name, network.name) for network in networks for name in fixed_addresses(network)}
    return {name for name, _ in reserved - overlapping}


def _with_compose_defaults(
    spec: ServiceSpec, service: Section, *, is_awaited: bool, has_fixed_address: bool
) -> ServiceSpec:
    """`is_awaited` says that another service waits for this one to complete. The parser has given it no restarts."""
    if not (has_restart_setting(service) or is_awaited or spec.schedule):
        spec = with_inferred(spec, RESTART_LABEL)
    if spec.mode.is_job or is_awaited:
        return spec  # a rollback would run the step's previous version again
    task = spec.task_template
    if not has_restart_setting(service):
        task = replace(task, restart_policy=replace(task.restart_policy, condition=RestartCondition.ON_FAILURE))
    update, rollback = spec.update_config, spec.rollback_config
    deploy = service.section("deploy")
    if deploy.section("update_config").is_blank("failure_action"):
        update = replace(update, failure_action=FailureAction.ROLLBACK)
    if deploy.section("update_config").is_blank("order"):
        starts_first = _can_overlap(spec) and not has_fixed_address
        update = replace(update, order=UpdateOrder.START_FIRST if starts_first else UpdateOrder.STOP_FIRST)
        if starts_first:
            spec = with_inferred(spec, ORDER_LABEL)
    if deploy.section("rollback_config").is_blank("order"):
        rollback = replace(rollback, order=update.order)
    return replace(spec, task_template=task, update_config=update, rollback_config=rollback)


def _can_overlap(spec: ServiceSpec) -> bool:
    """Whether two tasks of a slot share no storage, and need no port or device that only one can have."""
    task = spec.task_template
    return not (
        spec.stable_slots
        or has_writable_mount(task)
        or any(port.publish_mode is PublishMode.HOST for port in spec.endpoint_spec.ports)
        or any(network.network_name == HOST for network in task.networks)
        or any(c.confinement and (c.confinement.devices or c.confinement.device_requests) for c in containers_of(task))
    )


def _with_file_owners(tree: Table, warnings: Warnings) -> Table:
    """Give secrets and configs with a restrictive `mode` to the container's user, who must read them.

    A file with a `uid` or a `gid` stays as it is. Raises InvalidStackFile.
    """

    def owned(container: Section, kind: str, node: Node) -> Node:
        if not isinstance(node, Table) or not node.entries.keys().isdisjoint(("uid", "gid")):
            return node
        if mode_of(Section(node, container.name(kind)), _READABLE_BY_ALL, is_text_octal=True) & _READABLE_BY_ALL:
            return node
        uid, _, gid = container.text("user").partition(":")
        if not uid.isdecimal():
            advice = (
                f"the file belongs to root, so user {uid} cannot read it with this mode: set uid to that user's number"
            )
            warnings.add(node.location, f"{container.name(kind)}:", advice)
            return node
        owner = {"uid": uid, "gid": gid} if gid.isdecimal() else {"uid": uid}
        return with_entries(node, {key: text_node(value, node.location) for key, value in owner.items()})

    def rewrite(container: Section) -> Table:
        if container.text("user").partition(":")[0] in ("", "root", "0"):
            return container.table
        uses = {
            kind: Sequence(tuple(owned(container, kind, node) for node in container.items(kind)), listed.location)
            for kind in ("secrets", "configs")
            if (listed := container.get(kind)) is not None
        }
        return with_entries(container.table, uses)

    return map_container_tables(tree, rewrite)
