"""`pyswarm node update`, `promote`, `demote` and `rm`."""

from collections.abc import Mapping, Sequence
from functools import partial

import click
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.local.local_only import require_inside_node
from pyswarm.cli.client.run import run, run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, is_typed_at_shell, yes_option
from pyswarm.cli.commands.following import background_wait, run_and_follow
from pyswarm.cli.commands.shared import (
    change_each,
    echo_each_failure,
    echo_stderr,
    run_for_each,
)
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.types import AVAILABILITY, ROLE, TIMEOUT
from pyswarm.cli.flags.waiting import is_wait_requested, wait_options
from pyswarm.cli.library.membership.readdress import AddressChange, close_ports, readdress
from pyswarm.cli.library.nodes.changes import change_node, plan_change, remove_node, wait_for_role
from pyswarm.cli.library.waits.tasks import wait_until_drained
from pyswarm.cli.settings import Settings
from pyswarm.common.node.addresses import machine_addresses
from pyswarm.common.node.advertising import advertise_options
from pyswarm.common.node.data_path_options import data_path_address
from pyswarm.common.node.manager_ports import split_port_flags
from pyswarm.proto.errors import NotFound, Problem, SwarmError
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.model.states import Availability, Role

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


def _confirm_drain(settings: Settings, name: str, change: _SpecChange) -> Sequence[Problem]:
    """Ask whether to go on if a service would or may stay down. Return the warnings that the question has shown."""
    plan = run_with(connect(settings), lambda client: plan_change(client, name, change.apply))
    if not plan.is_risky:
        return ()

    confirm("\n".join([f"If node {name} is drained:", *(f"  {warning}" for warning in plan.warnings)]), yes=False)
    return plan.warnings


async def _write_spec(
    settings: Settings,
    name: str,
    change: _SpecChange,
    shown_warnings: Sequence[Problem],
    *,
    waits_for_role: bool,
    waits_for_drain: bool,
) -> None:
    async with connect(settings) as client:
        # Ask first: a demoted manager soon stops answering.
        connected_id = "" if change.role is None else (await client.info()).node_id
        node = await change_node(client, name, change.apply, shown=shown_warnings)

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
    change_each(connect(settings), names, partial(remove_node, force=force))


def _set_role(settings: Settings, names: Sequence[str], role: Role, *, detach: bool) -> None:
    async def write() -> None:
        async with connect(settings) as client:

            async def write_one(name: str) -> tuple[str, Node]:
                return name, await change_node(client, name, lambda spec: replace(spec, role=role))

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
    async with background_wait():
        return await wait_for_role(client, nodes, role, connected_id=connected_id)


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
