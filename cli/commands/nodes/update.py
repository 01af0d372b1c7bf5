"""`pyswarm node update`, `promote`, `demote` and `rm`."""

from collections.abc import Callable, Collection, Mapping, Sequence

import click
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.local.local_only import require_inside_node
from pyswarm.cli.client.nodes.node_loss import change_request, predict_cost
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, is_typed_at_shell, yes_option
from pyswarm.cli.commands.following import background_wait, run_and_follow
from pyswarm.cli.commands.membership.readdress import AddressChange, close_ports, readdress
from pyswarm.cli.commands.shared import (
    change_each,
    echo_each_failure,
    echo_stderr,
    echo_warnings,
    run_for_each,
)
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.types import AVAILABILITY, ROLE, TIMEOUT
from pyswarm.cli.flags.waiting import is_wait_requested, wait_options
from pyswarm.cli.library.optimistic_update import update_with_retry
from pyswarm.cli.library.waits.roles import wait_for_roles
from pyswarm.cli.library.waits.tasks import wait_until_drained
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.node_loss import cost_warnings, demotion_note, stops_service
from pyswarm.cli.view.services.moved_files import moved_files_notice
from pyswarm.common.node.addresses import machine_addresses
from pyswarm.common.node.advertising import advertise_options
from pyswarm.common.node.data_path_options import data_path_address
from pyswarm.common.node.manager_ports import split_port_flags
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError
from pyswarm.proto.model.node_loss import NodeLossReport
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.model.states import Availability, NodeState, Role
from pyswarm.proto.v1.control_pb2 import ExplainNodeLossRequest

_role_wait_options = wait_options("the role takes effect")


@click.command(cls=Command, help="Update a node's availability, role or labels.")
@click.option(
    "--availability",
    type=AVAILABILITY,
    help="Availability of the node. At a shell prompt, a drain asks first if a service would stay down. "
    "Tasks that a drain moves start without their files outside volumes",
)
@click.option(
    "--drain-timeout",
    type=TIMEOUT,
    help="How long tasks keep running while their replacements start; 0 stops them immediately (default 5m)",
)
@wait_options("a drained node is empty. A new role is awaited by default", waits_by_default=False)
@click.option("--role", type=ROLE, help="Role of the node")
@click.option("--label-add", multiple=True, metavar="NAME=VALUE", help="Add or update a node label")
@click.option("--label-rm", multiple=True, metavar="NAME", help="Remove a node label")
@click.option(
    "--advertise-addr",
    default="",
    metavar="HOST|INTERFACE[:PORT]",
    help="New address or DNS name, or only `:PORT` for a new manager port; only for this machine's own node",
)
@click.option(
    "--data-path-addr",
    default="",
    metavar="IP|INTERFACE",
    help="New data path address; only for this machine's own node",
)
@click.option(
    "--manager-addr",
    multiple=True,
    metavar="HOST[:PORT]",
    help="New address of a manager that has moved; only for this machine's own node",
)
@click.option(
    "--raft-port", type=click.IntRange(1, 65535), metavar="PORT", help="New Raft port; only for this machine's own node"
)
@click.option("--close-former-ports", is_flag=True, help="Stop serving the ports that this manager had before")
@yes_option
@click.argument("name", metavar="NODE")
@pass_settings
def update(
    settings: Settings,
    availability: Availability | None,
    drain_timeout: float | None,
    detach: bool | None,
    role: Role | None,
    label_add: Sequence[str],
    label_rm: Sequence[str],
    advertise_addr: str,
    data_path_addr: str,
    manager_addr: Sequence[str],
    raft_port: int | None,
    close_former_ports: bool,
    yes: bool,
    name: str,
) -> None:
    wait = is_wait_requested(detach)
    changes_spec = availability or drain_timeout is not None or wait or role or label_add or label_rm
    local_flags = {
        "--advertise-addr": advertise_addr,
        "--data-path-addr": data_path_addr,
        "--manager-addr": manager_addr,
        "--raft-port": raft_port,
    }
    local_flag = next((flag for flag, value in local_flags.items() if value), "")

    if close_former_ports:
        require_inside_node(settings, local_flag or "--close-former-ports")
        if changes_spec or local_flag:
            raise click.UsageError("--close-former-ports cannot be combined with other flags")
        run(close_ports(settings, name))
    elif local_flag:
        require_inside_node(settings, local_flag)
        if changes_spec:
            raise click.UsageError(f"{local_flag} cannot be combined with other flags")
        host, _, ports = split_port_flags(advertise_addr, "", raft_port, machine_addresses())
        advertised = advertise_options(host, machine_addresses()) if host else {}
        advertised |= data_path_address(data_path_addr, machine_addresses())
        run(readdress(settings, name, AddressChange(advertised=advertised, ports=ports, managers=manager_addr)))
    else:
        change = _SpecChange(
            availability=availability,
            drain_timeout_seconds=drain_timeout,
            role=role,
            added_labels=parse_labels(label_add),
            removed_labels=label_rm,
        )
        needs_drain = drain_timeout is not None or (wait and role is None)
        if needs_drain and not change.drains:
            raise click.UsageError("--wait and --drain-timeout require --availability drain")

        asks = change.drains and not yes and is_typed_at_shell()
        shown = _confirm_drain(settings, name, change) if asks else ()
        writing = _write_spec(settings, name, change, shown, waits_for_role=not detach, waits_for_drain=wait)
        run_and_follow(writing, status_command=f"pyswarm node ps {name}")

    click.echo(name)


class _SpecChange(Struct, frozen=True, kw_only=True):
    """What the flags of `node update` change in a node's spec. None keeps a value."""

    availability: Availability | None
    drain_timeout_seconds: float | None
    role: Role | None
    added_labels: Mapping[str, str]
    removed_labels: Sequence[str]

    @property
    def drains(self) -> bool:
        return self.availability is Availability.DRAIN

    def apply(self, spec: NodeSpec) -> NodeSpec:
        """Raises NotFound for a label to remove that the node lacks."""
        if missing := [key for key in self.removed_labels if key not in spec.labels]:
            existing = ", ".join(spec.labels) or "none"
            raise NotFound(f"--label-rm {', '.join(missing)}: no such label", remedy=f"Existing labels: {existing}.")

        remaining = {key: value for key, value in spec.labels.items() if key not in self.removed_labels}
        spec = replace(spec, labels={**remaining, **self.added_labels})
        if self.availability is not None:
            spec = replace(spec, availability=self.availability)
        if self.drain_timeout_seconds is not None:
            spec = replace(spec, drain_timeout_seconds=self.drain_timeout_seconds)
        if self.role is not None:
            spec = replace(spec, role=self.role)
        return spec


def _confirm_drain(settings: Settings, name: str, change: _SpecChange) -> list[str]:
    """Ask whether to go on if a service would or may stay down. Return the warnings that the question has shown."""

    async def predict() -> NodeLossReport | None:
        async with connect(settings) as client:
            node = await client.node(name)
            if node.spec.availability is Availability.DRAIN:
                return None
            return await predict_cost(client, change_request({node.id: change.apply(node.spec)}))

    report = run(predict())
    if report is None or not stops_service(report.losses[0]):
        return []

    warnings = list(cost_warnings(report))
    confirm("\n".join([f"If node {name} is drained:", *(f"  {warning}" for warning in warnings)]), yes=False)
    return warnings


async def _write_spec(
    settings: Settings,
    name: str,
    change: _SpecChange,
    shown_warnings: Collection[str],
    *,
    waits_for_role: bool,
    waits_for_drain: bool,
) -> None:
    async with connect(settings) as client:
        # Ask first: a demoted manager soon stops answering.
        connected_id = "" if change.role is None else (await client.info()).node_id
        node = await update_node_spec(client, name, change.apply, shown_warnings)

        if change.role is not None and waits_for_role:
            errors = await _wait_for_role(client, [node], change.role, connected_id)
            echo_each_failure(list(errors.values()))
        if change.drains and waits_for_drain:
            async with background_wait():
                await wait_until_drained(client, node.id, notify=echo_stderr)


@click.command(
    cls=Command, help="Promote one or more workers to managers. Waits up to 20 s until they have joined the managers."
)
@_role_wait_options
@click.argument("names", metavar="NODE...", nargs=-1, required=True)
@pass_settings
def promote(settings: Settings, detach: bool, names: Sequence[str]) -> None:
    _set_role(settings, names, Role.MANAGER, detach=detach)


@click.command(
    cls=Command, help="Demote one or more managers to workers. Waits up to 20 s until they have left the managers."
)
@_role_wait_options
@click.argument("names", metavar="NODE...", nargs=-1, required=True)
@pass_settings
def demote(settings: Settings, detach: bool, names: Sequence[str]) -> None:
    _set_role(settings, names, Role.WORKER, detach=detach)


@click.command("rm", cls=Command, help="Remove nodes that have left, and revoke their certificates.")
@click.option("-f", "--force", is_flag=True, help="Force remove a node, even if it is up")
@click.argument("names", metavar="NODE...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, force: bool, names: Sequence[str]) -> None:
    async def remove_one(client: ControlClient, name: str) -> None:
        node = await client.node(name)
        report = await predict_cost(client, ExplainNodeLossRequest(nodes=[node.id]))
        warnings = [f"without {name}, {warning}" for warning in cost_warnings(report, with_remedies=False)]
        try:
            await client.remove_node(node.id, force=force)
        except FailedPrecondition:
            # Show what --force would cost. The refusal of a node that is down names its data itself.
            if node.status.state is NodeState.READY and node.role is Role.WORKER:
                echo_warnings(warnings)
            raise
        echo_warnings(warnings)

    change_each(connect(settings), names, remove_one)


def _set_role(settings: Settings, names: Sequence[str], role: Role, *, detach: bool) -> None:
    async def write() -> None:
        async with connect(settings) as client:

            async def write_one(name: str) -> tuple[str, Node]:
                return name, await update_node_spec(client, name, lambda spec: replace(spec, role=role))

            connected_id = (await client.info()).node_id
            ordered = await _connected_manager_last(client, names) if role is Role.WORKER else names
            written, failures = await run_for_each(ordered, write_one)
            errors = {} if detach else await _wait_for_role(client, [node for _, node in written], role, connected_id)
        for name, before in written:
            if before.id not in errors:
                click.echo(_role_message(name, before, role))
        echo_each_failure([*failures, *errors.values()])

    run_and_follow(write(), status_command="pyswarm node ls")


async def _wait_for_role(
    client: ControlClient, nodes: Sequence[Node], role: Role, connected_id: str
) -> dict[str, SwarmError]:
    changed = [replace(node, spec=replace(node.spec, role=role)) for node in nodes]
    demotes_self = role is Role.WORKER and any(node.id == connected_id for node in nodes)
    async with background_wait():
        return await wait_for_roles(client, changed, demotes_self=demotes_self)


async def _connected_manager_last(client: ControlClient, names: Sequence[str]) -> Sequence[str]:
    """Sort the connected manager last: once demoted, it no longer serves requests."""
    if len(names) < 2:
        return names
    connected = await client.node("self")
    return sorted(names, key=lambda name: name in ("self", connected.id, connected.description.hostname))


def _role_message(name: str, before: Node, role: Role) -> str:
    if before.spec.role is role:
        return f"Node {name} is already a {role.name.lower()}."
    if role is Role.MANAGER:
        return f"Node {name} promoted to a manager in the swarm."
    return f"Manager {name} demoted in the swarm."


async def update_node_spec(
    client: ControlClient, name: str, change: Callable[[NodeSpec], NodeSpec], shown_warnings: Collection[str] = ()
) -> Node:
    """Apply `change` to the node's spec, write it if it differs, and return the node as it was before."""

    async def write(current: Node) -> Node:
        spec = change(current.spec)
        if spec != current.spec:
            # Ask first: a demoted manager soon stops answering.
            report = await predict_cost(client, change_request({current.id: spec}))
            files_notice = await _files_notice(client, current, report)
            await client.update_node(current, spec)
            echo_warnings(warning for warning in cost_warnings(report) if warning not in shown_warnings)
            if files_notice:
                echo_stderr(files_notice)
            is_demotion = current.spec.role is Role.MANAGER and spec.role is Role.WORKER
            if is_demotion and (note := demotion_note(report.losses[0].quorum)):
                echo_stderr(note)
        return current

    return await update_with_retry(lambda: client.node(name), write)


async def _files_notice(client: ControlClient, node: Node, report: NodeLossReport) -> str:
    moving_ids = {service.service_id for service in report.losses[0].services if service.destinations}
    if not moving_ids:
        return ""
    listing = await client.tasks(node_ids=[node.id])
    return moved_files_notice(listing, (task for task in listing.tasks if task.service_id in moving_ids))
