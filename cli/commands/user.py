"""`pyswarm user …`: manage the users who are not root, and their keys."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import click
from msgspec.structs import replace

from pyswarm.cli.client.run import query_with, run_with
from pyswarm.cli.client.users import UsersClient, connect_users
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands.optimistic_update import update_with_retry
from pyswarm.cli.commands.shared import (
    Command,
    change_each,
    echo_each_failure,
    echo_list,
    echo_objects,
    echo_stderr,
    filter_option,
    format_option,
    object_format_option,
    parse_filters,
    quiet_option,
    run_for_each,
)
from pyswarm.cli.flags.users import USER_ROLE, parse_domains, parse_expiry, parse_list, parse_port_ranges, parse_stacks
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.cluster import users as view
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.validation.users import validate_user_spec
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.users import User, UserRole, UserSpec
from pyswarm.proto.v1 import users_pb2 as pb

_EXPIRES_HELP = "When the user expires: a duration (90d, 12h), a date, or `never`"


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


def _enrollment_options(command: Command) -> Command:
    text = "Register a new key and print it for PYSWARM_CREDENTIALS, instead of an invitation"
    command = click.option("-q", "--quiet", is_flag=True, help="Only display the invitation")(command)
    return click.option("--credentials", is_flag=True, help=text)(command)


@user.command(help="Create a user, and print an invitation or the credentials for a CI job.")
@click.option("--role", type=USER_ROLE, required=True, help="What the user may do")
@_scope_options
@click.option("--expires", default="365d", metavar="WHEN", help=f"{_EXPIRES_HELP} (default 365d)")
@_enrollment_options
@click.argument("name")
@pass_settings
def create(
    settings: Settings,
    /,
    role: UserRole,
    expires: str,
    credentials: bool,
    quiet: bool,
    name: str,
    **scope: Sequence[str],
) -> None:
    spec = UserSpec(name, role, expires_at=parse_expiry(expires, now=SYSTEM_CLOCK.now()), **_scope_fields(**scope))
    validate_user_spec(spec)
    _enroll(settings, lambda client, key: client.create(spec, key), credentials=credentials, quiet=quiet)


@user.command(help="Let a user register another key. A new invitation replaces an open one.")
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
    users, failures = query_with(connect_users(settings), lambda client: run_for_each(names, client.user))
    now = SYSTEM_CLOCK.now()
    if not pretty:
        echo_objects([view.user_json(u, now=now) for u in users], format_)
    elif users:
        click.echo("\n\n".join(view.user_pretty(u, now=now) for u in users))
    echo_each_failure(failures)


@user.command(
    help="Update a user's role, scope or expiry. --stack, --network, --ports and --domain each replace their whole "
    "list; '' empties the last three."
)
@click.option("--role", type=USER_ROLE, help="What the user may do")
@_scope_options
@click.option("--all-stacks", is_flag=True, help="Stop limiting the user to stacks")
@click.option("--expires", metavar="WHEN", help=_EXPIRES_HELP)
@click.argument("name", metavar="USER")
@pass_settings
def update(
    settings: Settings,
    /,
    role: UserRole | None,
    all_stacks: bool,
    expires: str | None,
    name: str,
    **scope: Sequence[str],
) -> None:
    changes = _scope_fields(**scope)
    if all_stacks:
        if changes:
            raise click.UsageError("--all-stacks cannot be combined with --stack, --network, --ports or --domain")
        changes = dict.fromkeys(scope, ())
    if role is not None:
        changes["role"] = role
    if expires is not None:
        changes["expires_at"] = parse_expiry(expires, now=SYSTEM_CLOCK.now())
    if not changes:
        raise click.UsageError("nothing to update: give at least one option")

    async def change(client: UsersClient) -> None:
        async def write(current: User) -> None:
            await client.update(current, replace(current.spec, **changes))

        await update_with_retry(partial(client.user, name), write)

    run_with(connect_users(settings), change)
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


def _scope_fields(**flags: Sequence[str]) -> dict[str, Any]:
    """Return the `UserSpec` fields for the scope flags that were given."""
    parsers: dict[str, Callable[[Sequence[str]], object]] = {
        "stacks": parse_stacks,
        "networks": parse_list,
        "ports": parse_port_ranges,
        "domains": parse_domains,
    }
    return {name: parsers[name](values) for name, values in flags.items() if values}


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
        instructions = view.how_to_redeem(response.user.spec.name, response.invitation, response.cluster.manager_addrs)
        click.echo(response.invitation if quiet else instructions)
        return
    from pyswarm.cli.contexts.credentials import new_credentials

    def register(csr_pem: str) -> tuple[Sequence[str], str]:
        key = pb.KeyRequest(csr_pem=csr_pem, label="credentials")
        cluster = run_with(connect_users(settings), lambda client: call(client, key)).cluster
        return cluster.manager_addrs, cluster.root_ca_pem

    click.echo(new_credentials(register))
