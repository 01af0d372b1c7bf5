"""The `context` group, and its commands that only touch this machine: ls, use, show, inspect and rm."""

from collections.abc import Sequence
from typing import Any

import click

from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    echo_list,
    echo_objects,
    echo_stderr,
    format_option,
    object_format_option,
)
from pyswarm.cli.contexts.certificates import load_key, validity_of
from pyswarm.cli.contexts.deployment_keys import record_key_of
from pyswarm.cli.contexts.store import context_names, load_context, remove_context, set_current_context
from pyswarm.cli.lazy_group import Lazy
from pyswarm.cli.settings import DEFAULT_CONTEXT, SelectedContext, Settings, current_context, select_settings
from pyswarm.cli.view.cluster.contexts import CONTEXT_COLUMNS, context_row
from pyswarm.cli.view.table import Row
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.pki.identity import key_id_of
from pyswarm.common.pki.join_token import root_digest
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError

context = CommandGroup(
    "context",
    lazy={
        "create": Lazy(".contexts.create:create", "Create a context from an invitation or credentials, or over ssh."),
        "update": Lazy(".contexts.update:update", "Change a context's trusted root, addresses or tunnel."),
        "export": Lazy(".contexts.export:export", "Write a context's key and certificate for the Docker CLI."),
    },
    help="Manage contexts: the clusters that this machine can reach. Each has the key of a user.",
)


@context.command("ls", help="List contexts.")
@format_option
@click.option("-q", "--quiet", is_flag=True, help="Only display names")
@pass_settings
def list_contexts(settings: Settings, format_: str, quiet: bool) -> None:
    local = context_row(DEFAULT_CONTEXT, is_current=not settings.is_remote, user="root", managers="this node")
    rows = [local, *(_row(name, is_current=name == _name_in_use(settings)) for name in context_names())]
    echo_list(rows, CONTEXT_COLUMNS, format_=format_, quiet=quiet, id_key="Name")


def _row(name: str, *, is_current: bool) -> Row:
    try:
        loaded = load_context(SelectedContext(name))
    except (SwarmError, OSError) as error:
        return context_row(name, is_current=is_current, error=getattr(error, "message", str(error)))
    managers = ", ".join(map(str, loaded.addresses))
    return context_row(name, is_current=is_current, user=loaded.learned.user, managers=managers, via=loaded.config.via)


@context.command(help=f"Set the current context. `{DEFAULT_CONTEXT}` is this machine's own node.")
@click.argument("name")
def use(name: str) -> None:
    if name != DEFAULT_CONTEXT:
        load_context(SelectedContext(name))
    set_current_context(name)
    click.echo(name)
    echo_stderr(f'Current context is now "{name}"')
    if (effective := _name_in_use(select_settings(root="/", host="", context=""))) != name:
        echo_stderr(f"Warning: an environment variable takes precedence, so commands in this shell use {effective}")


@context.command(help="Print the name of the context in use.")
@pass_settings
def show(settings: Settings) -> None:
    click.echo(_name_in_use(settings))


@context.command(help="Display detailed information on contexts. The default is the one in use.")
@object_format_option
@click.argument("names", metavar="[NAME...]", nargs=-1)
@pass_settings
def inspect(settings: Settings, format_: str, names: Sequence[str]) -> None:
    objects, failures = [], []
    for name in [*names] if names else (None,):
        try:
            is_local = name == DEFAULT_CONTEXT or (name is None and settings.context is None)
            objects.append(
                {"Name": DEFAULT_CONTEXT} if is_local else _details(named_or_current_context(settings, name))
            )
        except SwarmError as error:
            failures.append(error)
    echo_objects(objects, format_)
    echo_each_failure(failures)


def _details(selected: SelectedContext) -> dict[str, Any]:
    loaded = load_context(selected)
    certificate = loaded.learned.certificate_pem
    return {
        "Name": selected.name,
        "User": loaded.learned.user,
        "KeyID": key_id_of(load_key(loaded.key_pem).public_key()),
        "ClusterID": loaded.learned.cluster_id,
        "Managers": [str(address) for address in loaded.addresses],
        "Via": loaded.config.via,
        "RootDigest": root_digest(loaded.roots_pem),
        "CertificateExpiresAt": rfc3339_micros(validity_of(certificate)[1]) if certificate else "",
        "Directory": str(loaded.learned_file.parent),
    }


@context.command("rm", help="Remove contexts and their keys. An admin revokes a key with `pyswarm user revoke`.")
@click.option("-f", "--force", is_flag=True, help="Do not error if the context does not exist")
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
def remove(force: bool, names: Sequence[str]) -> None:
    failures = []
    for name in names:
        was_current = current_context() == name
        try:
            record_key_of(name)
            remove_context(name)
        except SwarmError as error:
            failures += [] if force and isinstance(error, NotFound) else [error]
            continue
        click.echo(name)
        if was_current:
            echo_stderr(f'Current context is now "{DEFAULT_CONTEXT}"')
    echo_each_failure(failures)


def named_or_current_context(settings: Settings, name: str | None) -> SelectedContext:
    """Raises InvalidArgument if no name is given and no context is in use."""
    if name is not None:
        return SelectedContext(name)
    if settings.context is None:
        raise InvalidArgument("no context is in use", remedy="Specify a context; `pyswarm context ls` lists them.")
    return settings.context


def _name_in_use(settings: Settings) -> str:
    return settings.context.name if settings.context is not None else settings.host or DEFAULT_CONTEXT
