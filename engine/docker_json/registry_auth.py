"""Parse the registry credentials in a Docker client's `X-Registry-Auth` and `X-Registry-Config` headers (pure)."""

import base64
from collections.abc import Mapping

import msgspec

from pyswarm.proto.v1 import runtime_pb2 as pb


def login_of(header: str) -> pb.RegistryLogin:
    """Return the login in the header. As in Docker, an unreadable header means no login."""
    return login_in(_decode(header))


def login_in(auth_config: Mapping[str, object]) -> pb.RegistryLogin:
    """Return the login in Docker's `AuthConfig`."""
    texts = {key.lower(): value for key, value in auth_config.items() if isinstance(value, str)}
    name, password = texts.get("username", ""), texts.get("password", "")
    encoded = base64.b64encode(f"{name}:{password}".encode()).decode() if name and password else texts.get("auth", "")
    return pb.RegistryLogin(
        password=encoded, identity_token=texts.get("identitytoken", ""), registry_token=texts.get("registrytoken", "")
    )


def logins_of(header: str) -> dict[str, pb.RegistryLogin]:
    """Return the logins in a build's `X-Registry-Config`, keyed by the registry's name in image references."""
    logins = {}
    for server, login in _decode(header).items():
        host = server.rpartition("://")[2].partition("/")[0]
        if isinstance(login, dict):
            logins["docker.io" if host in ("index.docker.io", "registry-1.docker.io") else host] = login_in(login)
    return logins


def _decode(header: str) -> Mapping[str, object]:
    try:
        decoded = msgspec.json.decode(base64.urlsafe_b64decode(header.strip() + "=="))
    except (ValueError, msgspec.DecodeError, RecursionError):
        return {}
    return decoded if isinstance(decoded, dict) else {}
