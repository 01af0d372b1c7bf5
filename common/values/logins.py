"""Build and describe registry logins (pure)."""

import base64
from typing import Final

from pyswarm.common.values.image_reference import normalize_registry, parse_reference
from pyswarm.proto.errors import InvalidArgument, InvalidReference
from pyswarm.proto.model.logins import Login

TOKEN_USERNAME: Final = "<token>"
"""The username with which Docker marks a secret as an identity token."""


def password_login(username: str, password: str) -> Login:
    return Login(password=base64.b64encode(f"{username}:{password}".encode()).decode())


def username_of(login: Login) -> str:
    """Return the username for display, or "" if the login is malformed, because it may then be a bare password."""
    if not login.password:
        return TOKEN_USERNAME
    try:
        username, colon, _ = base64.b64decode(login.password).decode(errors="replace").partition(":")
    except ValueError:
        return ""
    return username if colon else ""


def parse_registry(address: str) -> str:
    """Return the registry's name as it appears in image references. Raises InvalidArgument if it is invalid there."""
    host = normalize_registry(address)
    try:
        is_valid = parse_reference(f"{host}/image").registry == host
    except InvalidReference:
        is_valid = False
    if not is_valid:
        # Omit everything up to `@` from the message: it may contain a password.
        raise InvalidArgument(
            f"invalid registry {host.rpartition('@')[2]!r}",
            remedy="Write it as in an image's name, such as registry.example.com or localhost:5000.",
        )
    return host
