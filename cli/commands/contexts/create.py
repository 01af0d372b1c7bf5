"""`pyswarm context create`."""

import getpass
import platform
import re
import sys
from collections.abc import Sequence

import click
from msgspec.structs import replace

from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.contexts.addresses import SSH_SCHEME, SshDestination, parse_address, parse_ssh_destination
from pyswarm.cli.contexts.credentials import parse_credentials
from pyswarm.cli.contexts.enrollment import create_from_credentials, create_from_invitation, invite_over_ssh
from pyswarm.cli.contexts.store import check_name_is_free, select_if_first
from pyswarm.cli.input_files import TEXT_BYTES_MAX, decode_token, read_bytes
from pyswarm.cli.settings import SelectedContext, Settings
from pyswarm.cli.view.cluster.contexts import identity_text
from pyswarm.common.pki.invitation import parse_invitation
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.users import UserSpec
from pyswarm.proto.v1.users_pb2 import CertifyUserResponse


@click.command(
    cls=Command,
    help=(
        "Create a context from an invitation or credentials, or over ssh. ADDRESS is a manager's HOST[:PORT]. With "
        "ssh://[USER@]HOST[:PORT] instead, log in to that manager, create an admin there, and keep ssh as the "
        "tunnel."
    ),
)
@click.option("--invitation", metavar="TEXT|-", help="What `pyswarm user create` printed; - reads standard input")
@click.option("--credentials", metavar="FILE|-", help="A file with the output of `pyswarm user create --credentials`")
@click.option("--via", metavar="ssh://[USER@]HOST[:PORT]", help="Reach the managers through this ssh server")
@click.option("--user", metavar="NAME", help="With ssh://: the user to create or invite (default LOGIN-HOST)")
@click.argument("name")
@click.argument("addresses", metavar="[ADDRESS...]", nargs=-1)
@pass_settings
def create(
    settings: Settings,
    invitation: str | None,
    credentials: str | None,
    via: str | None,
    user: str | None,
    name: str,
    addresses: Sequence[str],
) -> None:
    check_name_is_free(name)
    tunnel = None if via is None else parse_ssh_destination(via)
    is_over_ssh = any(address.startswith(SSH_SCHEME) for address in addresses)
    if [invitation is not None, credentials is not None, is_over_ssh].count(True) != 1:
        raise InvalidArgument(
            "give exactly one of --invitation, --credentials and an ssh:// address",
            remedy="An admin gets an invitation from `pyswarm user create`. To redeem it through ssh, use --via.",
        )
    if user is not None and not is_over_ssh:
        raise InvalidArgument(
            "--user requires an ssh:// address", remedy="Leave it out: an invitation or credentials name their user."
        )
    if invitation is not None:
        response = _from_invitation(name, invitation, addresses, tunnel)
    elif credentials is not None:
        response = _from_credentials(name, credentials, addresses, tunnel)
    else:
        response = _over_ssh(name, addresses, _default_user() if user is None else user, tunnel)
    click.echo(name)
    spec = from_message(response.user.spec, UserSpec)
    echo_stderr(identity_text(spec, cluster=name, managers=len(response.cluster.manager_addrs)))
    if select_if_first(name, settings.paths):
        echo_stderr(f'Current context is now "{name}"')
    else:
        echo_stderr(f"To make it the current context, run `pyswarm context use {name}`.")


def _from_invitation(name: str, text: str, addresses: Sequence[str], via: SshDestination | None) -> CertifyUserResponse:
    if not addresses:
        raise InvalidArgument("--invitation requires the address of a manager", remedy="Add it after the name.")
    managers = [parse_address(address) for address in addresses]
    invitation = parse_invitation(_read_secret("-", prompt="Invitation") if text == "-" else text)
    return run(create_from_invitation(name, invitation, managers, via, SelectedContext(name).notify))


def _from_credentials(
    name: str, file: str, addresses: Sequence[str], via: SshDestination | None
) -> CertifyUserResponse:
    if file.startswith("SWM"):
        raise InvalidArgument(
            "--credentials takes a file, because other users can see a command's arguments",
            remedy="Pass the line on standard input, with --credentials -.",
        )
    source = "standard input" if file == "-" else file
    credentials = parse_credentials(_read_secret(file, prompt="Credentials"), source=source)
    managers = tuple(str(parse_address(address)) for address in addresses or credentials.addresses)
    return run(
        create_from_credentials(name, replace(credentials, addresses=managers), via, SelectedContext(name).notify)
    )


def _over_ssh(name: str, addresses: Sequence[str], user: str, via: SshDestination | None) -> CertifyUserResponse:
    if via is not None or len(addresses) > 1:
        raise InvalidArgument(
            "an ssh:// address cannot be combined with --via or other addresses",
            remedy="To reach that machine through a bastion, set ProxyJump for it in ~/.ssh/config.",
        )
    if not user[:1].isalnum():
        raise InvalidArgument(f'invalid user name "{user}"', remedy="Begin it with a letter or digit.")
    destination = parse_ssh_destination(addresses[0])

    async def enroll() -> CertifyUserResponse:
        invitation, managers = await invite_over_ssh(destination, user)
        return await create_from_invitation(name, invitation, managers, destination, SelectedContext(name).notify)

    return run(enroll())


def _default_user() -> str:
    """Return a name such as `alice-laptop`: two people with the same login must not become one user."""
    try:
        login = getpass.getuser()
    except (KeyError, OSError, ImportError):  # a uid without a name, as in many containers
        login = "admin"
    words = re.findall(r"[a-z0-9]+", f"{login} {platform.node().partition('.')[0]}".lower())
    return "-".join(words)[:40].rstrip("-") or "admin"


def _read_secret(file: str, *, prompt: str) -> str:
    if file == "-" and sys.stdin.isatty():
        return str(click.prompt(prompt, hide_input=True, err=True))
    return decode_token(read_bytes(file, max_bytes=TEXT_BYTES_MAX))
