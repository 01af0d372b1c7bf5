"""Certificate profiles for the Docker API over TCP. They carry no node role, so no other cluster API accepts them."""

import ipaddress
import re
from collections.abc import Sequence

from pyswarm.common.daemon.engine_sockets import CLIENT_UNIT, SERVER_UNIT
from pyswarm.manager.core.ca.profile import Profile
from pyswarm.proto.errors import InvalidArgument

_HOST_NAME = re.compile(r"[a-z0-9][a-z0-9.-]{0,252}")
_RESERVED_NAME = re.compile(r"(?:swarm-(?:manager|worker|ca)|[a-z0-9]{25})\.?")
"""Names that nodes verify in each other's certificates: a role, the CA, or a node id."""


def docker_api_profile(*, cluster_id: str, hosts: Sequence[str], expiry_seconds: float) -> Profile:
    """Return the profile of a client certificate or, with `hosts`, of a server with those names and addresses."""
    if not expiry_seconds > 0:
        raise InvalidArgument("a certificate's expiry must be positive")
    unit = SERVER_UNIT if hosts else CLIENT_UNIT
    return Profile(
        cluster_id=cluster_id,
        unit=unit,
        common_name=unit,
        hosts=tuple(map(_host, hosts)),
        is_server=bool(hosts),
        is_client=not hosts,
        expiry_seconds=expiry_seconds,
        has_strict_expiry=not hosts,
    )


def _host(text: str) -> str:
    try:
        return str(ipaddress.ip_address(text))
    except ValueError as error:
        name = text.lower()
        if _RESERVED_NAME.fullmatch(name):
            raise InvalidArgument(
                f"{text!r} is reserved for authentication between nodes", remedy="Name the machine's address instead."
            ) from error
        if not _HOST_NAME.fullmatch(name):
            raise InvalidArgument(f"{text!r} is neither a host name nor an IP address") from error
        return name
