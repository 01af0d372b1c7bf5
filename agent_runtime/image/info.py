"""Frequently used metadata of an image, derived from its manifest and config. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from pyswarm.agent_runtime.image.manifest import Manifest, chain_ids, diff_ids
from pyswarm.common.log import get_logger
from pyswarm.common.specs.storage.image_volumes import declared_volumes
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2

log = get_logger(__name__)


@dataclass(frozen=True)
class ImageInfo:
    """Immutable metadata of an image. It is read once and cached, because a node that is never pruned can have
    thousands of images. Later disk corruption therefore does not affect it.
    """

    summary: pb.Image
    """The image's entry in an image list, without its current names."""
    chains: tuple[str, ...]
    diff_ids: tuple[str, ...]
    blobs: tuple[str, ...]
    """Digests of the layer archives as they were received."""
    labels: Mapping[str, str]
    exposed_ports: tuple[str, ...]

    @property
    def is_compressed(self) -> bool:
        """Whether the image's layers arrived compressed, as registries store them."""
        return self.blobs != self.diff_ids


def read_image_info(digest: str, manifest: Manifest, config: Mapping[str, Any]) -> ImageInfo:
    platform = types_pb2.Platform(architecture=str(config.get("architecture", "")), os=str(config.get("os", "")))
    summary = pb.Image(
        id=manifest.config.digest,
        digest=digest,
        size_bytes=sum(max(0, blob.size) for blob in (*manifest.layers, manifest.config)),
        created_at=_created(config),
        platform=platform,
        healthcheck=_healthcheck(config),
        exposed_tcp_ports=_exposed_tcp_ports(config),
        volumes=declared_volumes(config),
        shell=config["config"].get("Shell", ()),
    )
    stack = diff_ids(config, digest)
    blobs = tuple(layer.digest for layer in manifest.layers)
    labels = {key: str(value or "") for key, value in (config["config"].get("Labels") or {}).items()}
    exposed = tuple(config["config"].get("ExposedPorts") or ())
    return ImageInfo(summary, tuple(chain_ids(stack)), tuple(stack), blobs, labels, exposed)


def _created(config: Mapping[str, Any]) -> float:
    try:
        return datetime.fromisoformat(str(config.get("created", ""))).timestamp()
    except ValueError:
        return 0.0


def _exposed_tcp_ports(config: Mapping[str, Any]) -> list[int]:
    """Return the ports in keys like "80/tcp" and "80"."""
    numbers = [key.lower().removesuffix("/tcp") for key in config["config"].get("ExposedPorts") or ()]
    return sorted({int(number) for number in numbers if number.isdecimal() and len(number) <= len("65535")})


def _healthcheck(config: Mapping[str, Any]) -> types_pb2.HealthConfig | None:
    """Return the image's HEALTHCHECK. Docker stores its durations in nanoseconds."""
    healthcheck = config["config"].get("Healthcheck")
    if not isinstance(healthcheck, Mapping) or not isinstance(healthcheck.get("Test"), list):
        return None
    try:
        return types_pb2.HealthConfig(
            test=[str(word) for word in healthcheck["Test"]],
            interval_seconds=(healthcheck.get("Interval") or 0) / 1e9,
            timeout_seconds=(healthcheck.get("Timeout") or 0) / 1e9,
            retries=healthcheck.get("Retries") or 0,
            start_period_seconds=(healthcheck.get("StartPeriod") or 0) / 1e9,
            start_interval_seconds=(healthcheck.get("StartInterval") or 0) / 1e9,
        )
    except (TypeError, ValueError):
        log.warning("ignoring an image's malformed health check", healthcheck=str(healthcheck)[:200])
        return None
