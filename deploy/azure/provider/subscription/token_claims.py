"""Warnings from the claims in the user's token for Azure. No I/O. The claims are hints, and are not verified."""

import base64
import ipaddress
import json
from collections.abc import Sequence
from typing import Any

from pyswarm.deploy.azure.provider.errors import at, mfa_remedy


def warnings(token: str, admin_from: Sequence[str]) -> list[str]:
    try:
        claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
    except (ValueError, IndexError):
        return []
    return [*_address_warnings(claims, admin_from), *_mfa_warnings(claims)]


def _address_warnings(claims: Any, admin_from: Sequence[str]) -> list[str]:
    """Warn if --admin-from excludes the caller, whose address Azure reports only in a user's token, if at all."""
    try:
        address = ipaddress.IPv4Address(at(claims, "ipaddr"))
    except ValueError:
        return []
    if any(address in ipaddress.IPv4Network(network) for network in admin_from):
        return []
    return [f"you logged in from {address}, which --admin-from does not allow: add --admin-from {address}"]


def _mfa_warnings(claims: Any) -> list[str]:
    """Warn if a user logged in without MFA. The token does not show whether the tenant requires it."""
    methods = at(claims, "amr")
    if not isinstance(methods, list) or "mfa" in methods:
        return []
    return [f"you logged in without a second factor (MFA), so Azure may refuse all changes. {mfa_remedy('')}"]
