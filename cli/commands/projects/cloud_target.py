"""What `up` adds when its context is a cloud deployment, whose firewall admits only the ports of `--publish`."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from pyswarm.common.values.firewall_ports import FirewallPorts
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import CertificateStatus

if TYPE_CHECKING:
    from pyswarm.cli.contexts.store import DeploymentLink


def firewall_warnings(link: "DeploymentLink", services: Sequence[Service], route_ports: Sequence[int]) -> Iterator[str]:
    used = {(p.published_port, str(p.protocol)) for service in services for p in service.ports if not p.host_ip}
    closed = [
        _short_text(FirewallPorts(number, number, protocol))
        for number, protocol in sorted(used | {(number, "tcp") for number in route_ports})
        if number and protocol in ("tcp", "udp") and not _is_open(link, number, protocol)
    ]
    if not closed:
        return
    # --publish replaces the whole list, so the command repeats the open ports.
    flags = " ".join(f"--publish {text}" for text in (*map(_short_text, link.open_ports), *closed))
    sources = "everyone" if "0.0.0.0/0" in link.open_to else ", ".join(link.open_to) or "your address"
    ports, them = ("port", "it") if len(closed) == 1 else ("ports", "them")
    yield (
        f"the cloud's firewall blocks {ports} {', '.join(closed)}\n"
        f"To open {them} to {sources}, run `pyswarm deploy up {link.provider} --name {link.name} {flags}`."
    )


def acme_warnings(link: "DeploymentLink", certificates: Sequence[CertificateStatus]) -> Iterator[str]:
    """The remedy is not a command to paste: --publish-from would open a published database to everyone too."""
    is_waiting = any(item.source == "acme" and (item.error or not item.expires_at) for item in certificates)
    if is_waiting and not (_is_open(link, 80, "tcp") and "0.0.0.0/0" in link.open_to):
        yield (
            "the cloud's firewall keeps the certificate authority from reaching port 80\n"
            "Unless you use the DNS challenge, add --publish 80 --publish-from 0.0.0.0/0 to the ports of "
            f"`pyswarm deploy up {link.provider}`. That opens all of them to everyone, so leave out private ones."
        )


def _is_open(link: "DeploymentLink", number: int, protocol: str) -> bool:
    return any(first <= number <= last and kind == protocol for first, last, kind in link.open_ports)


def _short_text(ports: FirewallPorts) -> str:
    return str(ports).removesuffix("/tcp")
