"""Explain a registry's status 429 from its RateLimit headers (pure).

Docker Hub sends `RateLimit-Limit: 100;w=21600`, `RateLimit-Remaining: 0;w=21600` and `Docker-RateLimit-Source`, the
address or account that the limit applies to. `w` is the window in seconds.
"""

import re
from collections.abc import Mapping

from pyswarm.common.values.human import human_duration
from pyswarm.common.values.image_reference import DEFAULT_REGISTRY
from pyswarm.proto.errors import Unavailable

_QUOTA = re.compile(r" *([0-9]{1,9})(?![0-9])(?: *; *w=([0-9]{1,9}))?")


def is_quota_exhausted(headers: Mapping[str, str]) -> bool:
    """Whether the quota is exhausted, rather than the registry briefly overloaded."""
    remaining = _QUOTA.match(headers.get("RateLimit-Remaining", ""))
    return remaining is not None and int(remaining[1]) == 0


def rate_limit_error(registry: str, headers: Mapping[str, str], reason: str, *, has_login: bool) -> Unavailable:
    """`reason` is the registry's own message after a colon, or "". The error begins with Docker's error code."""
    limit = ""
    if quota := _QUOTA.match(headers.get("RateLimit-Limit", "")):
        unit = "pulls" if registry == DEFAULT_REGISTRY else "requests"
        window = f" in {human_duration(int(quota[2])).lower()}" if quota[2] else ""
        source = headers.get("Docker-RateLimit-Source", "")[:64]
        limit = f", which allows {quota[1]} {unit}{window}" + (f" for {source}" if source else "")
    login = f"Log in for a higher limit (`pyswarm login {registry}`, with --cluster for services)"
    remedy = "Try again later" if has_login else login
    if registry == DEFAULT_REGISTRY:
        remedy += ", or list a pull-through cache under registry-mirrors in config.toml"
    elif not has_login:
        remedy += ", or try again later"
    return Unavailable(f"toomanyrequests: too many requests to {registry}{limit}{reason}", remedy=f"{remedy}.")
