"""`pyswarm context update`."""

import re
from collections.abc import Sequence

import click
from msgspec.structs import replace

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.contexts.context import named_or_current_context
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.contexts.addresses import parse_address, parse_ssh_destination
from pyswarm.cli.contexts.credentials import format_credentials
from pyswarm.cli.contexts.enrollment import updated_config
from pyswarm.cli.contexts.store import load_context, replace_context
from pyswarm.cli.settings import Settings
from pyswarm.common.pki.join_token import DIGEST_LENGTH
from pyswarm.proto.errors import InvalidArgument


@click.command(
    cls=Command,
    help=(
        "Change a context's trusted root, addresses or tunnel. Without NAME, change the context in use; for "
        "PYSWARM_CREDENTIALS, print the new value."
    ),
)
@click.option("--root-digest", metavar="DIGEST", help="Trust the cluster's new root, if it has this digest")
@click.option("--address", "addresses", multiple=True, metavar="HOST[:PORT]", help="Replace the managers' addresses")
@click.option("--via", metavar="ssh://[USER@]HOST[:PORT]", help="Reach the managers through this ssh server")
@click.option("--direct", is_flag=True, help="Stop using an ssh tunnel")
@click.argument("name", required=False)
@pass_settings
def update(
    settings: Settings,
    root_digest: str | None,
    addresses: Sequence[str],
    via: str | None,
    direct: bool,
    name: str | None,
) -> None:
    if root_digest is None and via is None and not addresses and not direct:
        raise InvalidArgument("nothing to update", remedy="Give --root-digest, --address, --via or --direct.")
    if via is not None and direct:
        raise InvalidArgument("--via cannot be combined with --direct", remedy="Use only one of them.")
    if root_digest is not None and not (len(root_digest) == DIGEST_LENGTH and re.fullmatch("[0-9a-z]*", root_digest)):
        raise InvalidArgument(
            f"invalid root digest: expected {DIGEST_LENGTH} lower-case letters and digits",
            remedy="Copy it from the output of `pyswarm ca --rotate`. It is also the third part of a join token.",
        )
    managers = [parse_address(address) for address in addresses]
    context = load_context(named_or_current_context(settings, name))
    if via is not None and not context.is_stored:
        raise InvalidArgument(
            f"--via needs a stored context, but the credentials come from {context.selected.name}",
            remedy="Store the credentials: `pyswarm context create NAME --credentials - --via ssh://HOST`.",
        )
    tunnel = None if direct else context.via if via is None else parse_ssh_destination(via)
    config = run(updated_config(context, addresses=managers, via=tunnel, root_digest=root_digest or ""))
    if context.is_stored:
        learned = replace(context.learned, roots_pem="")
        replace_context(context, config, replace(learned, managers=(), preferred="") if managers else learned)
        click.echo(context.selected.name)
    else:
        click.echo(format_credentials(config.credentials))
        echo_stderr(f"Replace the value of {context.selected.name} with this line. It contains the key.")
