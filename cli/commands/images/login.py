"""`pyswarm login` and `logout`: credentials for private registries, of this node or of the whole cluster."""

import sys
from collections.abc import Mapping

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.local_only import require_local_node
from pyswarm.cli.client.run import run, run_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_list, format_option
from pyswarm.cli.library.images.logins import (
    check_login_access,
    log_in_node,
    log_out_cluster,
    log_out_node,
)
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.images.logins import (
    CLUSTER_LOGIN_COLUMNS,
    NODE_LOGIN_COLUMNS,
    cluster_login_rows,
    node_login_rows,
)
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.node.logins.login_lookup import load_logins
from pyswarm.common.node.logins.registry_logins import use_machine_identity
from pyswarm.common.values.image_reference import DEFAULT_REGISTRY, normalize_registry
from pyswarm.common.values.logins import parse_registry, password_login
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.logins import Login


@click.command(cls=Command, help="Log in to a registry (default docker.io), on this node or for the whole cluster.")
@click.option("-u", "--username", default="", metavar="NAME", help="Username; prompted for if omitted")
@click.option(
    "-p",
    "--password",
    default="",
    metavar="TEXT",
    help="Password; visible in the process list, so prefer --password-stdin",
)
@click.option("--password-stdin", is_flag=True, help="Take the password from standard input")
@click.option("--cluster", is_flag=True, help="Store the login in the cluster, for the tasks of all services")
@click.option("--machine-identity", is_flag=True, help="Log in to ECR or ACR as this cloud machine, without a password")
@click.option("--client-id", default="", metavar="ID", help="The Azure managed identity for --machine-identity")
@click.option("--list", "is_listing", is_flag=True, help="List registries and usernames instead of logging in")
@format_option
@click.argument("registry", metavar="[REGISTRY]", required=False)
@pass_settings
def login(
    settings: Settings,
    username: str,
    password: str,
    password_stdin: bool,
    cluster: bool,
    machine_identity: bool,
    client_id: str,
    is_listing: bool,
    format_: str,
    registry: str | None,
) -> None:
    if not cluster:
        _require_node(settings)
    credentials = {"--username": username, "--password": password, "--password-stdin": password_stdin}
    if client_id and not machine_identity:
        raise InvalidArgument("--client-id requires --machine-identity", remedy="Add that flag, or remove this one.")
    if format_ and not is_listing:
        raise InvalidArgument("--format requires --list", remedy="Add that flag, or remove this one.")
    address = DEFAULT_REGISTRY if registry is None else registry
    if not cluster:
        check_login_access(settings, writes=not is_listing)
    if is_listing:
        _reject_conflicts("--list", {**credentials, "--machine-identity": machine_identity, "a registry": registry})
        _list(settings, cluster=cluster, format_=format_)
    elif machine_identity:
        _reject_conflicts("--machine-identity", {**credentials, "--cluster": cluster})
        host = normalize_registry(address)
        use_machine_identity(settings.paths.registry_logins, [host], client_id=client_id)
        click.echo(f"This node will log in to {host} with its machine identity.")
    elif cluster:
        host = parse_registry(address)
        secret = _prompt_login(username, password, password_stdin=password_stdin)
        is_verified = run_with(connect(settings), lambda client: client.set_registry_login(host, secret))
        _echo_saved(host, is_verified=is_verified, verifier="the leader")
    else:
        host = normalize_registry(address)
        secret = _prompt_login(username, password, password_stdin=password_stdin)
        _echo_saved(host, is_verified=run(log_in_node(settings, host, secret)), verifier="this node")


def _echo_saved(host: str, *, is_verified: bool, verifier: str) -> None:
    unverified = f"Saved the login for {host} without verifying it: {verifier}'s runtime is not running."
    click.echo("Login Succeeded" if is_verified else unverified)


def _require_node(settings: Settings) -> None:
    try:
        require_local_node(settings)
    except FailedPrecondition as error:
        error.remedy = f"Add --cluster for the login that all services use.\nFor one node's own login: {error.remedy}"
        raise


def _reject_conflicts(flag: str, others: Mapping[str, object]) -> None:
    if conflicts := [name for name, value in others.items() if value]:
        raise InvalidArgument(f"{flag} cannot be combined with {conflicts[0]}", remedy="Use only one of them.")


def _prompt_login(username: str, password: str, *, password_stdin: bool) -> Login:
    if password_stdin and (password or not username):
        raise InvalidArgument(
            "--password-stdin requires --username and cannot be used with --password",
            remedy="Use -u NAME --password-stdin.",
        )
    name = username or click.prompt("Username", err=True)
    secret = sys.stdin.read().rstrip("\r\n") if password_stdin else password
    secret = secret or click.prompt("Password", hide_input=True, err=True)
    if ":" in name:
        raise InvalidArgument(
            f"invalid username {name!r}: it must not contain a colon", remedy="Pass only the username with -u."
        )
    return password_login(name, secret)


def _list(settings: Settings, *, cluster: bool, format_: str) -> None:
    async def list_cluster_logins() -> None:
        async with connect(settings) as client:
            rows = cluster_login_rows(await client.registry_logins(), now=SYSTEM_CLOCK.now())
        echo_list(rows, CLUSTER_LOGIN_COLUMNS, format_=format_, quiet=False, id_key="Registry")

    if cluster:
        run(list_cluster_logins())
    else:
        rows = node_login_rows(load_logins(settings.paths.registry_logins))
        echo_list(rows, NODE_LOGIN_COLUMNS, format_=format_, quiet=False, id_key="Registry")


@click.command(cls=Command, help="Log out from a registry (default docker.io).")
@click.option("--cluster", is_flag=True, help="Remove the cluster's login instead of this node's")
@click.argument("registry", metavar="[REGISTRY]", default=DEFAULT_REGISTRY)
@pass_settings
def logout(settings: Settings, cluster: bool, registry: str) -> None:
    host = normalize_registry(registry)
    if not cluster:
        _require_node(settings)
    was_logged_in = run(log_out_cluster(settings, host)) if cluster else log_out_node(settings, host)
    click.echo(f"Removed the login for {host}" if was_logged_in else f"Not logged in to {host}")
