"""`pyswarm proxy …`, with `inspect` and `ca`: the settings of the proxy that serves routes."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.networking.routes import ProxyInfo, RoutesClient
from pyswarm.cli.client.run import run_query
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_objects, object_format_option
from pyswarm.cli.lazy_group import Lazy
from pyswarm.cli.output import echo_document
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.routes import proxy_json, proxy_pretty
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.routes import PROXY_NAME

_LAZY = {
    "update": Lazy(".routes.proxy_update:update", "Update the proxy's settings, also before the first route."),
}


proxy = CommandGroup("proxy", lazy=_LAZY, help="Manage the proxy that serves routes.")


@proxy.command(help="Display the proxy's settings. Shows them as they were set, and with the defaults filled in.")
@object_format_option
@click.option("--pretty", is_flag=True, help="Print the information in a human friendly format")
@pass_settings
def inspect(settings: Settings, format_: str, pretty: bool) -> None:
    info = run_query(_read_proxy(settings))
    if pretty:
        click.echo(proxy_pretty(info.effective, subnet=info.subnet))
    else:
        specs = {"Spec": proxy_json(info.spec), "Effective": proxy_json(info.effective)}
        echo_objects([{"Name": PROXY_NAME, **specs, "Subnet": info.subnet}], format_)


@proxy.command(
    help="Display the certificate of the CA for private host names. This local CA signs names such as shop.test."
)
@pass_settings
def ca(settings: Settings) -> None:
    if not (pem := run_query(_read_proxy(settings)).local_ca_pem):
        raise FailedPrecondition(
            "the local CA does not exist yet",
            remedy="The first route creates it, for example `--publish shop.test:8000/https`.",
        )
    echo_document(pem.rstrip())


async def _read_proxy(settings: Settings) -> ProxyInfo:
    async with connect(settings) as client:
        return await RoutesClient(client.channel).proxy()
