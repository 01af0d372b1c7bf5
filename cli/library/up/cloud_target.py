"""What `up` adds when its context is a cloud deployment, whose firewall admits only the ports of `--publish`."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from pyswarm.common.values.firewall_ports import EVERYONE, FirewallPorts, FirewallRule
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import CertificateStatus

if TYPE_CHECKING:
    from pyswarm.cli.contexts.store import DeploymentLink

_HTTP = FirewallPorts(80, 80, "tcp")


def firewall_warnings(link: "DeploymentLink", services: Sequence[Service], route_ports: Sequence[int]) -> Iterator[str]:
    public = (port for service in services for port in service.ports if not (port.host_ip or port.is_private))
    used = {(port.published_port, str(port.protocol)) for port in public}
    needed = [
        FirewallPorts(number, number, protocol)
        for number, protocol in sorted(used | {(number, "tcp") for number in route_ports})
        if number and protocol in ("tcp", "udp")
    ]
    closed = [ports for ports in needed if not any(rule.ports.overlaps(ports) for rule in link.rules)]
    if not closed:
        return

    if EVERYONE in link.open_to:
        # One of the closed ports may be a database's, so it must not get the sources of a public site.
        flags, sources = [*map(_own_flag, link.rules), *map(_shared_flag, closed), "--publish-from="], ""
    else:
        flags, sources = [*_current_flags(link), *map(_shared_flag, closed)], ", ".join(link.open_to)
    ports, them = ("port", "it") if len(closed) == 1 else ("ports", "them")
    yield (
        f"the cloud's firewall blocks {ports} {', '.join(map(_short_text, closed))}\n"
        f"To open {them} to {sources or 'your address'}, run `{_up_command(link, flags)}`. "
        f"To open a port to everyone, append @{EVERYONE} to it."
    )


def acme_warnings(link: "DeploymentLink", certificates: Sequence[CertificateStatus]) -> Iterator[str]:
    is_waiting = any(item.source == "acme" and (item.error or not item.expires_at) for item in certificates)
    rules = [rule for rule in link.rules if rule.ports.overlaps(_HTTP)]
    if not is_waiting or any(EVERYONE in rule.sources for rule in rules):
        return

    public = _own_flag(FirewallRule(_HTTP, (EVERYONE,)))
    if ranges := [rule.ports for rule in rules if rule.ports != _HTTP]:
        remedy = f"take port 80 out of --publish {_short_text(ranges[0])} of `pyswarm deploy up`, and add {public}"
    else:
        remedy = f"open it to everyone: `{_up_command(link, [*_current_flags(link, without=_HTTP), public])}`"
    yield (
        "the cloud's firewall keeps the certificate authority from reaching port 80\n"
        f"Unless you use the DNS challenge, {remedy}."
    )


def _up_command(link: "DeploymentLink", flags: Sequence[str]) -> str:
    return f"pyswarm deploy up {link.provider} --name {link.name} {' '.join(flags)}"


def _current_flags(link: "DeploymentLink", *, without: FirewallPorts | None = None) -> list[str]:
    """--publish replaces the whole list, so a command must repeat the open ports."""
    shared = [_shared_flag(ports) for ports in link.open_ports if ports != without]
    return [*shared, *(_own_flag(rule) for rule in link.own_rules or () if rule.ports != without)]


def _shared_flag(ports: FirewallPorts) -> str:
    return f"--publish {_short_text(ports)}"


def _own_flag(rule: FirewallRule) -> str:
    return f"{_shared_flag(rule.ports)}@{','.join(rule.sources)}"


def _short_text(ports: FirewallPorts) -> str:
    return str(ports).removesuffix("/tcp")
