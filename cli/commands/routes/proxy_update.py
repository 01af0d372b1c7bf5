"""`pyswarm proxy update`: change the settings of the proxy that serves routes."""

from collections.abc import Callable, Mapping
from typing import Any, Final

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.command_classes import OTHER_OPTIONS, Command, option_group
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.following import background_wait, run_and_follow
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.flags.types import COUNT, TIMEOUT, Parsed
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.input_files import read_text
from pyswarm.cli.library.services.image_pinning import pin_images
from pyswarm.cli.library.waits.lab_ports import check_lab_route_ports
from pyswarm.cli.library.waits.routes import wait_for_settings
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.routes import acme_email_warnings
from pyswarm.common.values.route_options import parse_network
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, TaskSpec, images_of

_PORT: Final = Parsed("port", lambda text: int(COUNT.convert(text or "0", None, None)))
_RELOADED_FIELDS: Final = {"trusted_proxies", "accepts_proxy_protocol", "http_port", "https_port", "has_access_log"}
"""The settings that take effect when HAProxy reloads. Only these are waited for."""
_REPLACING_FIELDS: Final = {"image", "replicas", "constraints", "is_encrypted"}
"""The settings that may start or stop tasks of the proxy."""


def _switch(flag: str, field: str, *, help: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return an option that is true without a value, and None if it is absent."""
    return click.option(
        flag, field, type=bool, is_flag=False, flag_value="true", default=None, metavar="[true|false]", help=help
    )


@click.command(
    cls=Command, help="Update the proxy's settings, also before the first route. An empty value restores the default."
)
@option_group("Proxy tasks")
@click.option(
    "--replicas", type=COUNT, help="Number of proxies, at most one per node (0 restores the default, up to 3)"
)
@click.option(
    "--constraint", multiple=True, metavar="EXPR", help="Placement constraints; they replace the current ones"
)
@click.option("--image", metavar="IMAGE", help="HAProxy image; for a private one, run `pyswarm login --cluster` first")
@click.option("--no-resolve-image", is_flag=True, help="Do not query the registry to resolve the image digest")
@option_group("Traffic")
@click.option("--http-port", type=_PORT, help="Published port for HTTP (default: 80)")
@click.option("--https-port", type=_PORT, help="Published port for HTTPS (default: 443)")
@_switch("--access-log", "has_access_log", help="Log every request, for `pyswarm route logs`")
@_switch("--encrypted", "is_encrypted", help="Never reach tasks on other nodes over an unencrypted path")
@click.option(
    "--trusted-proxies",
    "trusted",
    multiple=True,
    metavar="CIDR,...",
    help="Addresses of the CDN or load balancer that may report the client's address; they replace the current ones",
)
@_switch("--proxy-protocol", "accepts_proxy_protocol", help="Require the PROXY protocol (v1 or v2) of trusted proxies")
@option_group("Certificates")
@click.option(
    "--acme-email",
    metavar="ADDRESS",
    help="Contact address for the CA; Let's Encrypt keeps none and sends no expiry mail",
)
@click.option("--acme-directory", metavar="URL", help="Directory of the ACME server (default: Let's Encrypt)")
@click.option("--acme-ca", metavar="FILE", help="CA certificate (PEM) that verifies a private ACME server")
@click.option(
    "--dns-provider", metavar="NAME", help="DNS provider for ACME's DNS challenge, such as cloudflare or route53"
)
@click.option(
    "--dns-secret", metavar="SECRET", help="Secret with the DNS provider's credentials, as OPTION=VALUE lines"
)
@click.option(
    "--dns-domain",
    "dns_domains",
    multiple=True,
    metavar="DOMAIN",
    help="Use the DNS challenge only for these domains and their subdomains; they replace the current ones",
)
@click.option(
    "--dns-wait", "dns_wait_seconds", type=TIMEOUT, help="Time for a TXT record to reach the CA (default: 10s)"
)
@option_group(OTHER_OPTIONS)
@wait_options("the proxy has loaded the settings")
@pass_settings
def update(
    settings: Settings,
    /,
    constraint: tuple[str, ...],
    trusted: tuple[str, ...],
    acme_ca: str | None,
    no_resolve_image: bool,
    detach: bool,
    **flags: Any,
) -> None:
    dns_domains = flags.pop("dns_domains")
    changes = {name: value for name, value in flags.items() if value is not None}
    if dns_domains:
        changes["dns_domains"] = tuple(filter(None, dns_domains))
    if constraint:
        changes["constraints"] = tuple(filter(None, constraint))
    if trusted:
        networks = " ".join(trusted).replace(",", " ").split()
        changes["trusted_proxies"] = tuple(dict.fromkeys(map(parse_network, networks)))
    if acme_ca is not None:
        changes["acme_ca_pem"] = _read_ca(acme_ca) if acme_ca else ""
    if not changes:
        raise InvalidArgument("no setting was given", remedy="`pyswarm proxy update --help` lists the settings.")
    command = _update(settings, changes, resolves_image=not no_resolve_image, detach=detach)
    run_and_follow(command, status_command="pyswarm route ls")


def _read_ca(file: str) -> str:
    """Reject private keys, as every viewer can read the setting, and empty files, which would restore the default."""
    pem = read_text(file)
    if "PRIVATE KEY-----" in pem or "-----BEGIN CERTIFICATE-----" not in pem:
        raise InvalidArgument(
            f"{file} is not a CA certificate", remedy="Give a file with certificates in PEM, and no private key."
        )
    return pem


async def _update(settings: Settings, changes: Mapping[str, Any], *, resolves_image: bool, detach: bool) -> None:
    async with connect(settings) as client:
        if resolves_image and changes.get("image"):
            changes = {**changes, "image": await _pin_image(settings, client, changes["image"])}
        info = await RoutesClient(client.channel).update_proxy(changes)
        if changes.keys() & {"acme_email", "acme_directory"}:
            echo_warnings(acme_email_warnings(info.effective))
        echo_warnings(info.warnings)
        click.echo(PROXY_NAME)
        if changes.keys() & _RELOADED_FIELDS and not detach:
            async with background_wait():
                await wait_for_settings(client, replaces_tasks=bool(changes.keys() & _REPLACING_FIELDS))
        if changes.keys() & {"http_port", "https_port"}:
            await check_lab_route_ports(settings, client)


async def _pin_image(settings: Settings, client: ControlClient, image: str) -> str:
    spec = ServiceSpec(name=PROXY_NAME, task_template=TaskSpec(container_spec=ContainerSpec(image=image)))
    (pinned,) = await pin_images(settings, client, [spec])
    (reference,) = images_of(pinned.task_template)
    return reference
