"""Find the published ports and routed host names of both systems, and compare their answers (pure).

probes.py sends the requests. All sites count, not only those of the group that moves: others may depend on it.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from http import HTTPStatus
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from msgspec import Struct

from pyswarm.deploy.migrate.plan.records import Inventory, program_names
from pyswarm.proto.errors import InvalidArgument

NO_ANSWER: Final = 0
CONNECTED: Final = 1
"""The status of a port that keeps a connection open, or that speaks another protocol than HTTP."""

_TLS_PORTS: Final = (443, 8443)
_NOT_HTTP_PORTS: Final = (514, 1433, 1883, 5044, 5432, 5672, 6379, 9092, 11211, 24224, 27017)
"""Their servers wait for the client, and would log or store an HTTP request."""
_RULE_LABEL: Final = re.compile(r"traefik\.(http\.routers\.[^.]+|(.+\.)?frontend)\.rule", re.IGNORECASE)
_HOST_MATCHER: Final = re.compile(r"(?<![!\w])Host(?:\(([^)]*)\)|:([^;]*))")
_PATH_MATCHER: Final = re.compile(r"(?<![!\w])Path(?:Prefix)?\([`\"](/[\w./~-]*)[`\"]", re.ASCII)
_HOST_NAME: Final = re.compile(r"[\w.-]+", re.ASCII)


class Site(Struct, frozen=True, order=True):
    """`host` is empty for a published port, whose `scheme` is "tcp" if no request is sent. `machine` is "" for all."""

    host: str
    port: int
    scheme: str = "http"
    path: str = "/"
    address: str = "127.0.0.1"
    machine: str = ""

    def __str__(self) -> str:
        return f"{self.scheme}://{self.host}:{self.port}{self.path}" if self.host else f"port {self.port}"


class Answer(Struct, frozen=True):
    """`machine` sent the request; it is "" for the client. `status` is HTTP's, CONNECTED or NO_ANSWER."""

    site: Site
    machine: str
    status: int

    @property
    def is_working(self) -> bool:
        """A proxy answers for a host name that it does not know with 404, and for one without a backend with 5xx."""
        return self.status != NO_ANSWER and not (self.site.host and _is_proxy_error(self.status))


def parse_url(text: str) -> Site:
    """Raises InvalidArgument."""
    try:
        url = urlsplit(text)
        port = url.port or (443 if url.scheme == "https" else 80)
    except ValueError as error:
        raise InvalidArgument(f"invalid URL in --check: {error}", remedy="Write https://HOST[:PORT]/PATH.") from None
    if url.scheme not in ("http", "https") or not url.hostname or url.username or not re.fullmatch(r"[!-~]+", text):
        raise InvalidArgument(
            "invalid URL in --check", remedy="Write https://HOST[:PORT]/PATH, in ASCII, without a user."
        )
    return Site(url.hostname, port, url.scheme, (url.path or "/") + f"?{url.query}" * bool(url.query), url.hostname)


def find_sites(inventory: Inventory) -> list[Site]:
    """Each host name is tried on ports 80 and 443 and on Traefik's ports, with and without TLS."""
    ports: set[Site] = set()
    proxies, names = {Site("", 80), Site("", 443)}, set[tuple[str, str]]()
    for image, labels, published in _workloads(inventory):
        ports.update(published)
        proxies.update(published if "traefik" in program_names(image, labels) else ())
        names.update(_routed_names(labels))
    routes = (route for service in inventory.target.services for route in service.spec.endpoint_spec.routes)
    names.update((route.host, route.path or "/") for route in routes if _HOST_NAME.fullmatch(route.host))
    routed = {
        Site(host, proxy.port, scheme, path, proxy.address)
        for host, path in names
        for proxy in proxies
        for scheme in {80: ("http",), 443: ("https",)}.get(proxy.port, ("http", "https"))
    }
    return sorted(ports | routed)


def lost_answers(before: Sequence[Answer], after: Sequence[Answer]) -> list[str]:
    """Describe what no longer answers. A port may move to another machine, as its task may."""
    statuses = {(answer.site, answer.machine): answer.status for answer in after}
    spare, lost = statuses.keys() - {(answer.site, answer.machine) for answer in before}, []
    for old in before:
        if _is_as_good(old.status, status := statuses.get((old.site, old.machine), NO_ANSWER)):
            continue
        if moved := [key for key in spare if key[0] == old.site and _is_as_good(old.status, statuses[key])]:
            spare.remove(moved[0])
        else:
            place = f" on {old.machine}" if old.machine else ""
            lost.append(f"{old.site}{place}: {status_text(old.status)} before, {status_text(status)} now")
    return lost


def status_text(status: int) -> str:
    return {NO_ANSWER: "no answer", CONNECTED: "open"}.get(status, f"HTTP {status}")


def _is_as_good(old: int, new: int) -> bool:
    def rank(status: int) -> int:
        if status in (NO_ANSWER, CONNECTED):
            return status
        return 2 if _is_proxy_error(status) else 3 if status >= HTTPStatus.BAD_REQUEST else 4

    return rank(new) >= rank(old)


def _is_proxy_error(status: int) -> bool:
    return status == HTTPStatus.NOT_FOUND or status >= HTTPStatus.INTERNAL_SERVER_ERROR


def _workloads(inventory: Inventory) -> Iterator[tuple[str, Mapping[str, str], list[Site]]]:
    """Yield the image, the labels and the published ports of each service and standalone or Compose container."""
    for service in inventory.swarm.services:
        entries = (*service.published_ports, *service.spec.inner("EndpointSpec").each("Ports"))
        ports = ((p.text("Protocol"), p.integer("TargetPort"), p.integer("PublishedPort"), "") for p in entries)
        yield service.image, service.labels, _port_sites(ports)
    for spec in (item.spec for item in inventory.target.services):
        ours = spec.task_template.container_spec
        ports = ((p.protocol, p.target_port, p.published_port, p.host_ip) for p in spec.endpoint_spec.ports)
        yield ours.image, {**ours.labels, **spec.labels}, _port_sites(ports)
    for host in inventory.hosts:
        for inspect in (inspect for project in host.projects for inspect in project.containers):
            config, bindings = inspect.inner("Config"), inspect.inner("HostConfig").inner("PortBindings")
            ports = (
                (key.partition("/")[2], int(key.partition("/")[0]), int(item.text("HostPort")), item.text("HostIp"))
                for key in bindings.sent
                for item in bindings.each(key)
                if item.text("HostPort").isdecimal() and key.partition("/")[0].isdecimal()
            )
            yield config.text("Image"), config.text_map("Labels"), _port_sites(ports, host.name)


def _port_sites(ports: Iterable[tuple[str, int, int, str]], machine: str = "") -> list[Site]:
    """`ports` are (protocol, target port, published port, host address). One that is chosen at each start is 0."""
    return [
        Site(
            host="",
            port=published,
            scheme="https" if target in _TLS_PORTS else "tcp" if target in _NOT_HTTP_PORTS else "http",
            address="127.0.0.1" if address in ("", "::1") or ip_address(address).is_unspecified else address,
            machine=machine,
        )
        for protocol, target, published, address in ports
        if published and protocol in ("", "tcp")
    ]


def _routed_names(labels: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the hosts and paths in Traefik's rules. A pair that the rule does not match fails before the switch too."""
    for rule in (value for name, value in labels.items() if _RULE_LABEL.fullmatch(name)):
        hosts = _HOST_NAME.findall(" ".join(text for match in _HOST_MATCHER.findall(rule) for text in match))
        yield from ((host.lower(), path) for host in hosts for path in ("/", *_PATH_MATCHER.findall(rule)))
