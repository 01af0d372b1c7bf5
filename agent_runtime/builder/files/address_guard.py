"""Keep the downloads and git checkouts of relayed builds away from the node's own loopback and from metadata services.

They run in the node's network namespace, where these addresses reach more than they do from a container. The check
applies to the address that is connected to, so neither a redirect nor a DNS answer gets around it.
"""

import asyncio
import errno
import ipaddress
import os
import socket
from collections.abc import Sequence
from typing import Final

from yarl import URL

from pyswarm.agent_runtime.image.registry.proxies import proxy_for
from pyswarm.common.values.metadata_addresses import METADATA_ADDRESSES
from pyswarm.common.values.network_address import unmapped_address
from pyswarm.proto.errors import InvalidArgument, PermissionDenied, Unavailable

_METADATA_SERVICES: Final = frozenset(map(ipaddress.ip_address, METADATA_ADDRESSES))

_REFUSAL: Final = "a build through a manager cannot reach the node's loopback, link-local or metadata addresses"
_NO_OTHER_HOSTS: Final = "other-hosts-are-refused://in-this-build"
"""A proxy with a scheme that curl rejects before it connects."""


def is_restricted(text: str) -> bool:
    """Whether a relayed build may not connect to this IP address (pure)."""
    address = unmapped_address(text.partition("%")[0])
    return address.is_loopback or address.is_link_local or address.is_unspecified or address in _METADATA_SERVICES


def check_connection(address: str, port: int) -> None:
    """Raise OSError for a restricted address, unless it is the node's HTTP proxy, which applies its own rules."""
    proxies = (text for name, text in os.environ.items() if name.lower() in ("http_proxy", "https_proxy") and text)
    proxy_ports = {URL(text if "://" in text else f"http://{text}").port for text in proxies}
    if is_restricted(address) and not (port in proxy_ports and unmapped_address(address.partition("%")[0]).is_loopback):
        raise OSError(errno.EACCES, _REFUSAL)


async def git_confinement(remote: str) -> tuple[list[str], str]:
    """Return git's and ssh's options that tie a checkout, with its submodules, to one checked address of its host.

    Raises PermissionDenied, InvalidArgument, Unavailable.
    """
    url = _url_of(remote)
    if url.scheme == "git":
        raise PermissionDenied("a build through a manager cannot use git:// URLs", remedy="Use https:// or ssh://.")
    if url.scheme != "ssh" and (proxy := proxy_for(remote, os.environ)):
        return git_options(url, (), proxy=proxy), ""
    try:
        entries = await asyncio.get_running_loop().getaddrinfo(url.raw_host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        raise Unavailable(f"cannot resolve {url.host}: {error}", remedy="Check the repository's address.") from error
    addresses = list(dict.fromkeys(str(entry[4][0]) for entry in entries))
    if any(map(is_restricted, addresses)):
        raise PermissionDenied(f"cannot fetch from {url.host}: {_REFUSAL}", remedy="Use a repository on another host.")
    return git_options(url, addresses), f" -o HostName={addresses[0]}"


def git_options(url: URL, addresses: Sequence[str], *, proxy: str = "") -> list[str]:
    """Return options that allow only this URL's scheme, host and port, at these addresses or through a proxy (pure)."""
    settings = {"http.followRedirects": "false", "http.proxy": _NO_OTHER_HOSTS}
    if url.scheme != "ssh":
        settings[f"http.{url.origin()}.proxy"] = proxy
    if url.scheme != "ssh" and addresses:
        pinned = ",".join(f"[{address}]" if ":" in address else address for address in addresses)
        settings["http.curloptResolve"] = f"{url.raw_host}:{url.port}:{pinned}"
    return [argument for name, value in settings.items() for argument in ("-c", f"{name}={value}")]


def _url_of(remote: str) -> URL:
    try:
        url = URL(remote if "://" in remote else f"ssh://{remote.partition(':')[0]}")
    except ValueError as error:
        raise InvalidArgument(f"the repository's address is not valid: {error}", remedy="Correct it.") from error
    if not url.raw_host:
        raise InvalidArgument("the repository's address has no host", remedy="Correct it.")
    return url
