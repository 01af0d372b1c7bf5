"""Recognise the host names of Amazon ECR and Azure Container Registry (pure).

A node sends its machine identity only to hosts that match these patterns, so the patterns are strict: each one
ends in a domain that the cloud controls.
"""

import re
from dataclasses import dataclass
from typing import Literal

from pyswarm.proto.errors import InvalidArgument

_ECR = (
    re.compile(r"(?P<name>[0-9]{12})\.dkr\.ecr(?:-fips)?\.(?P<region>[a-z0-9-]{1,32})\.amazonaws\.com(?:\.cn)?"),
    # Dual-stack endpoints.
    re.compile(
        r"(?P<name>[0-9]{12})\.dkr-ecr(?:-fips)?\.(?P<region>[a-z0-9-]{1,32})\.on\.(?:aws|amazonwebservices\.com\.cn)"
    ),
)
_REGION = re.compile(r"[a-z]{2}(?:-gov|-iso[a-z]?)?-[a-z]{1,12}-[0-9]{1,2}")
"""Strict, because other names below amazonaws.com, such as `s3-us-west-2`, belong to customers' buckets."""
_ACR = re.compile(r"(?P<name>[a-z0-9]{5,50})(?:-[a-z0-9]{1,32})?\.azurecr\.(?:io|cn|us)")
"""The part after the hyphen is the hash that Azure adds to protect a domain name label from reuse."""


@dataclass(frozen=True)
class CloudRegistry:
    """`name` is the AWS account id, or the ACR registry's name. Only ECR has a `region`."""

    host: str
    cloud: Literal["aws", "azure"]
    name: str
    region: str = ""


def parse_cloud_registry(host: str) -> CloudRegistry:
    """Raises InvalidArgument unless `host` is the host name of an ECR or ACR registry."""
    lowered = host.lower() if host.isascii() else ""
    for pattern in _ECR:
        if (match := pattern.fullmatch(lowered)) and _REGION.fullmatch(match["region"]):
            return CloudRegistry(lowered, "aws", match["name"], match["region"])
    if match := _ACR.fullmatch(lowered):
        return CloudRegistry(lowered, "azure", match["name"])
    raise InvalidArgument(
        f"{host!r} is not an ECR or ACR registry, so a machine identity cannot log in to it",
        remedy="Name the registry's host: ACCOUNT.dkr.ecr.REGION.amazonaws.com or NAME.azurecr.io. "
        "For any other registry, use `pyswarm login --cluster`.",
    )
