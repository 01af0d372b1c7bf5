"""Implement `pyswarm ca --rotate`, `--force`, `--abort` and `--watch`. Each action returns the rotation's status."""

import sys
from collections.abc import Awaitable, Callable, Sequence

import click

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, connect
from pyswarm.cli.client.security.root_rotation import RootRotationClient
from pyswarm.cli.commands.following import background_wait, run_and_follow
from pyswarm.cli.flags.ca_files import read_ca
from pyswarm.cli.library.membership.root_rotation import start_rotation
from pyswarm.cli.progress.root_rotation import RotationReporter, follow_rotation
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.cluster.root_rotation import REPLACE_TOKENS, remaining_steps
from pyswarm.common.concurrency.retry import retry_while_unavailable
from pyswarm.common.pki.join_token import root_digest
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.objects import RootCA
from pyswarm.proto.v1 import users_pb2
from pyswarm.proto.v1.root_rotation_pb2 import RootRotationStatus

Action = Callable[[], Awaitable[RootRotationStatus]]


def run_and_report(settings: Settings, action: Action, *, detach: bool, quiet: bool, is_abort: bool) -> None:
    """Run the action, and follow the rotation that is in progress after it."""

    async def command() -> None:
        status = await action()
        if not status.phase:
            return
        digest, skipped_nodes = root_digest(status.certificate_pem), tuple(status.skipped_nodes)
        if detach:
            click.echo("Root rotation in progress; `pyswarm ca --watch` follows it. When it has ended:\n")
        else:
            async with background_wait():
                outcome = await follow_rotation(settings, status, RotationReporter(sys.stdout, is_quiet=quiet))
            if outcome.certificate_pem != status.certificate_pem:
                raise FailedPrecondition("the root rotation was aborted", remedy="`pyswarm audit` shows by whom.")
            click.echo(f"Root rotation complete. The root's digest is {digest}.\n")
            skipped_nodes = outcome.skipped_nodes
        if is_abort:
            click.echo(f"- {REPLACE_TOKENS}")
            return
        user_names = await retry_while_unavailable(lambda: _user_names(settings))
        click.echo(remaining_steps(digest, user_names=user_names, skipped_nodes=skipped_nodes))

    run_and_follow(command(), status_command="pyswarm ca --watch")


def read_new_ca(certificate_file: str | None, key_file: str | None, external_cas: Sequence[str]) -> RootCA:
    """Return the CA that the flags name, or an empty one for the managers to generate. Raises InvalidArgument."""
    if certificate_file is None:
        if key_file is not None or external_cas:
            flag = "--external-ca" if key_file is None else "--ca-key"
            raise InvalidArgument(f"{flag} needs --ca-cert", remedy="Give the certificate of the new root CA too.")
        return RootCA()
    return read_ca(certificate_file, key_file, external_cas)


async def rotate(
    settings: Settings, new_ca: RootCA, *, cert_expiry_seconds: float | None, force: bool
) -> RootRotationStatus:
    status = await start_rotation(settings, new_ca, cert_expiry_seconds=cert_expiry_seconds, force=force)
    if not status.phase:
        signer = "the external CA" if new_ca.external_cas else "its key"
        click.echo(f"This is already the cluster's root, so nothing is rotated. The managers now sign with {signer}.")
    return status


async def abort(settings: Settings, *, force: bool) -> RootRotationStatus:
    async with connect(settings) as control:
        status = await RootRotationClient(control).abort(force=force)
    if status.phase:
        click.echo("Rotating back to the old root.")
    else:
        click.echo("Root rotation aborted. The join tokens from before the rotation are valid again.")
    return status


async def resume(settings: Settings, *, force: bool) -> RootRotationStatus:
    async with connect(settings) as control:
        client = RootRotationClient(control)
        status = await (client.force() if force else client.status())
    if force:
        click.echo(escape_line(f"Continuing without {', '.join(status.skipped_nodes)}."))
    elif not status.phase:
        click.echo(f"No root rotation is in progress. The root's digest is {root_digest(status.certificate_pem)}.")
    return status


async def _user_names(settings: Settings) -> list[str]:
    async with connect(settings) as control:
        stub = service_stub(control.channel, users_pb2, "Users")
        response = await stub.ListUsers(users_pb2.ListUsersRequest(), timeout=CALL_TIMEOUT_SECONDS)
    return [user.spec.name for user in response.users]
