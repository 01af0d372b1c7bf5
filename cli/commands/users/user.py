"""`pyswarm user …`: manage the users who are not root, and their keys."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

import click

from pyswarm.cli.client.run import query_with, run_with
from pyswarm.cli.client.security.users import UsersClient, connect_users
from pyswarm.cli.command_classes import COMMON_OPTIONS, CommandGroup, option_group
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    Command,
    change_each,
    echo_each_failure,
    echo_list,
    echo_objects,
    echo_stderr,
    echo_warnings,
    filter_option,
    format_option,
    object_format_option,
    parse_filters,
    quiet_option,
    run_for_each,
)
from pyswarm.cli.contexts.labs import lab_addresses
from pyswarm.cli.contexts.selection import selected_context
from pyswarm.cli.flags.types import BYTES, COUNT, CPUS
from pyswarm.cli.flags.users import USER_ROLE, parse_domains, parse_expiry, parse_list, parse_port_ranges, parse_stacks
from pyswarm.cli.library.users import changed_user, create_user, update_user
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster import users as view
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.validation.users import validate_user_spec
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.users import Quota, UserRole, UserSpec
from pyswarm.proto.v1 import users_pb2 as pb

_EXPIRES_HELP = "When the user expires: a duration (90d, 12h), a date, or `never`"
_SCOPE_PARSERS: Mapping[str, Callable[[Sequence[str]], object]] = {
    "stacks": parse_stacks,
    "networks": parse_list,
    "ports": parse_port_ranges,
    "domains": parse_domains,
}

user = CommandGroup("user", help="Manage users and their keys.")


def _scope_options(command: Command) -> Command:
    for flag, name, metavar, text in (
        ("--domain", "domains", "DOMAIN", "With --stack: a domain, or `*.DOMAIN`, that the user may route"),
        ("--ports", "ports", "PORT[-PORT]", "With --stack: ports that the user may publish (default 30000-32767)"),
        ("--network", "networks", "NETWORK", "With --stack: a network outside the user's stacks that they may use"),
        ("--stack", "stacks", "STACK|PREFIX*", "Limit the user to these stacks"),
    ):
        command = click.option(flag, name, multiple=True, metavar=metavar, help=text)(command)
    return command


def _quota_options(command: Command) -> Command:
    command = click.option(
        "--require-userns",
        "requires_user_namespace",
        type=bool,
        is_flag=False,
        flag_value="true",
        default=None,
        metavar="[true|false]",
        help="With --stack: run the stacks' services and builds in user namespaces",
    )(command)
    for flag, name, value_type, text in (
        ("--default-layer-limit", "default_layer_bytes", BYTES, "writable-layer limit of containers that set none"),
        ("--default-memory-limit", "default_memory_bytes", BYTES, "memory limit of containers that set none"),
        ("--quota-store", "store_bytes", BYTES, "most that the managers store: specs, secrets and configs"),
        ("--quota-disk", "disk_bytes", BYTES, "most that layer limits and cluster volumes may add up to"),
        ("--quota-cpus", "nano_cpus", CPUS, "most CPUs, counting the larger of limit and reservation"),
        ("--quota-memory", "memory_bytes", BYTES, "most memory, counting the larger of limit and reservation"),
        ("--quota-tasks", "tasks", COUNT, "most tasks that the stacks may run"),
    ):
        command = click.option(flag, name, type=value_type, help=f"With --stack: the {text} (0: no limit)")(command)
    return command


def _enrollment_options(command: Command) -> Command:
    text = "Register a new key and print it for PYSWARM_CREDENTIALS, instead of an invitation"
    command = click.option("-q", "--quiet", is_flag=True, help="Only display the invitation")(command)
    return click.option("--credentials", is_flag=True, help=text)(command)


@user.command(help="Create a user, and print an invitation or credentials for CI.")
@option_group(COMMON_OPTIONS)
@click.option("--role", type=USER_ROLE, required=True, help="What the user may do")
@click.option("--expires", default="365d", metavar="WHEN", help=f"{_EXPIRES_HELP} (default 365d)")
@_enrollment_options
@option_group("Scope")
@_scope_options
@option_group("Quota")
@_quota_options
@click.argument("name")
@pass_settings
def create(
    settings: Settings, /, role: UserRole, expires: str, credentials: bool, quiet: bool, name: str, **flags: Any
) -> None:
    plain = UserSpec(name, role, expires_at=parse_expiry(expires, now=SYSTEM_CLOCK.now()))
    spec = changed_user(plain, _given_fields(flags))
    validate_user_spec(spec)

    _enroll(settings, lambda client, key: create_user(client, spec, key), credentials=credentials, quiet=quiet)


@user.command(help="Print an invitation for a user to register another key. A new invitation replaces an open one.")
@_enrollment_options
@click.argument("name", metavar="USER")
@pass_settings
def invite(settings: Settings, credentials: bool, quiet: bool, name: str) -> None:
    _enroll(settings, lambda client, key: client.invite(name, key), credentials=credentials, quiet=quiet)


@user.command("ls", help="List users.")
@filter_option
@format_option
@quiet_option
@pass_settings
def list_users(settings: Settings, filters: Sequence[str], format_: str, quiet: bool) -> None:
    criteria = parse_filters(filters, view.USER_FILTERS, choices=view.USER_FILTER_CHOICES)
    users, now = query_with(connect_users(settings), UsersClient.users), SYSTEM_CLOCK.now()
    rows = [view.user_row(u, now=now) for u in view.filter_users(users, criteria, now=now)]
    echo_list(rows, view.USER_COLUMNS, format_=format_, quiet=quiet)


@user.command(help="Display detailed information on one or more users.")
@click.option("--pretty", is_flag=True, help="Print the information in a human friendly format")
@object_format_option
@click.argument("names", metavar="USER...", nargs=-1, required=True)
@pass_settings
def inspect(settings: Settings, pretty: bool, format_: str, names: Sequence[str]) -> None:
    users, failures = query_with(connect_users(settings), lambda client: run_for_each(names, client.user_with_usage))
    now = SYSTEM_CLOCK.now()
    if not pretty:
        echo_objects([view.user_json(u, usage, now=now) for u, usage in users], format_)
    elif users:
        click.echo("\n\n".join(view.user_pretty(u, usage, now=now) for u, usage in users))
    echo_each_failure(failures)


@user.command(
    help="Update a user's role, scope, quota or expiry. --stack, --network, --ports and --domain each replace their "
    "whole list; '' empties the last three."
)
@option_group(COMMON_OPTIONS)
@click.option("--role", type=USER_ROLE, help="What the user may do")
@click.option("--expires", metavar="WHEN", help=_EXPIRES_HELP)
@option_group("Scope")
@_scope_options
@click.option("--all-stacks", is_flag=True, help="Stop limiting the user to stacks, and remove the quota")
@option_group("Quota")
@_quota_options
@click.option("--no-quota", is_flag=True, help="Remove the quota and the default limits, except those given now")
@click.argument("name", metavar="USER")
@pass_settings
def update(
    settings: Settings,
    /,
    role: UserRole | None,
    no_quota: bool,
    all_stacks: bool,
    expires: str | None,
    name: str,
    **flags: Any,
) -> None:
    changes = _given_fields(flags)
    if all_stacks:
        if changes:
            raise click.UsageError("--all-stacks cannot be combined with options for a scope, such as --stack")
        changes = dict.fromkeys(_SCOPE_PARSERS, ()) | {"requires_user_namespace": False}
    if no_quota or all_stacks:
        changes = dict.fromkeys(Quota.__struct_fields__, 0) | changes
    if role is not None:
        changes["role"] = role
    if expires is not None:
        changes["expires_at"] = parse_expiry(expires, now=SYSTEM_CLOCK.now())
    if not changes:
        raise click.UsageError("nothing to update: give at least one option")

    run_with(connect_users(settings), lambda client: update_user(client, name, changes))
    click.echo(name)


@user.command(help="Revoke one key of a user, or all keys and the open invitation. Calls that use them end at once.")
@click.argument("name", metavar="USER")
@click.argument("key", metavar="[KEY]", required=False)
@pass_settings
def revoke(settings: Settings, name: str, key: str | None) -> None:
    if key == "":
        raise InvalidArgument("KEY is empty", remedy="Give a key's ID, or no KEY to revoke all keys.")
    response = run_with(connect_users(settings), lambda client: client.revoke(name, key or ""))
    for revoked in response.keys:
        click.echo(revoked.id)
    if response.had_invitation:
        echo_stderr(f"The invitation of {name} was revoked.")
    elif not response.keys:
        echo_stderr(f"User {name} has no keys.")


@user.command("rm", help="Remove one or more users. What they deployed keeps running.")
@click.argument("names", metavar="USER...", nargs=-1, required=True)
@pass_settings
def remove(settings: Settings, names: Sequence[str]) -> None:
    change_each(connect_users(settings), names, UsersClient.remove)


def _given_fields(flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of `UserSpec` and `Quota` for the flags that were given."""
    given = {name: value for name, value in flags.items() if value not in (None, ())}
    return {name: _SCOPE_PARSERS[name](value) if name in _SCOPE_PARSERS else value for name, value in given.items()}


def _enroll(
    settings: Settings,
    call: Callable[[UsersClient, pb.KeyRequest | None], Awaitable[pb.Enrollment]],
    *,
    credentials: bool,
    quiet: bool,
) -> None:
    """Create an invitation or register a new key, and print how to use it. The private key is never sent."""
    if not credentials:
        response = run_with(connect_users(settings), lambda client: call(client, None))
        addresses = lab_addresses(settings) or response.cluster.manager_addrs
        instructions = view.how_to_redeem(response.user.spec.name, response.invitation, addresses)
        click.echo(response.invitation if quiet else instructions)
        _warn_of_cloud_firewall(settings)
        return
    from pyswarm.cli.contexts.credentials import new_credentials

    def register(csr_pem: str) -> tuple[Sequence[str], str]:
        key = pb.KeyRequest(csr_pem=csr_pem, label="credentials")
        cluster = run_with(connect_users(settings), lambda client: call(client, key)).cluster
        return lab_addresses(settings) or cluster.manager_addrs, cluster.root_ca_pem

    click.echo(new_credentials(register))
    _warn_of_cloud_firewall(settings)


def _warn_of_cloud_firewall(settings: Settings) -> None:
    if (context := selected_context(settings)) and context.deployment and context.via:
        warning = (
            "from outside the cloud, the managers can be reached only through ssh\n"
            f"The user must add --via ssh://ACCOUNT@{context.via.host} to `pyswarm context create`, and needs an "
            "account without sudo on that machine and an address in --admin-from of `pyswarm deploy up`."
        )
        echo_warnings([warning])
