"""`pyswarm ca`: print the root CA certificate, or parse the flags that rotate it (ca_rotation.py does that)."""

from functools import partial

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run_query
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.flags.ca import external_ca_option
from pyswarm.cli.flags.types import DURATION
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.settings import Settings


@click.command(cls=Command, help="Display or rotate the root CA certificate.")
@click.option("--rotate", is_flag=True, help="Replace the root CA; without --ca-cert, by a generated one")
@click.option("--ca-cert", metavar="FILE", help="Certificate of the new root CA")
@click.option("--ca-key", metavar="FILE", help="Private key of the new root CA")
@external_ca_option
@click.option("--cert-expiry", type=DURATION, help="Validity period for node certificates issued from now on")
@click.option("--watch", is_flag=True, help="Show the progress of the running rotation until it ends")
@click.option(
    "--force",
    is_flag=True,
    help="Do not wait for the workers that are down now; they must join again. With --abort: rotate back",
)
@click.option("--abort", is_flag=True, help="Cancel the running rotation, in its first phase")
@wait_options("the rotation ends")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output")
@pass_settings
def ca(
    settings: Settings,
    rotate: bool,
    ca_cert: str | None,
    ca_key: str | None,
    external_ca: tuple[str, ...],
    cert_expiry: float | None,
    watch: bool,
    force: bool,
    abort: bool,
    detach: bool,
    quiet: bool,
) -> None:
    options = {"ca-cert": ca_cert, "ca-key": ca_key, "external-ca": external_ca or None, "cert-expiry": cert_expiry}
    for name, value in options.items():
        if value is not None and not rotate:
            raise click.UsageError(f"--{name} needs --rotate")
    if rotate + abort + watch > 1:
        raise click.UsageError("give only one of --rotate, --abort and --watch")
    if watch and detach:
        raise click.UsageError("--watch cannot be combined with --detach")
    if not (rotate or abort or watch or force):
        click.echo(run_query(_trusted_roots(settings)).rstrip())
        return

    # Imported late: printing the certificate needs neither cryptography nor asyncio.
    from pyswarm.cli.commands.membership import ca_rotation

    if rotate:
        new_ca = ca_rotation.read_new_ca(ca_cert, ca_key, external_ca)
        action = partial(ca_rotation.rotate, settings, new_ca, cert_expiry_seconds=cert_expiry, force=force)
    elif abort:
        action = partial(ca_rotation.abort, settings, force=force)
    else:
        action = partial(ca_rotation.resume, settings, force=force)
    ca_rotation.run_and_report(settings, action, detach=detach, quiet=quiet, is_abort=abort)


async def _trusted_roots(settings: Settings) -> str:
    async with connect(settings) as client:
        return (await client.cluster(with_tokens=False)).root_ca.bundle_pem
