"""The label that limits a volume's restore points or turns them off, and the words for their limits (pure)."""

from collections.abc import Iterator, Mapping
from typing import Final

from pyswarm.common.values.units import format_bytes, parse_bytes
from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.spec import Mount, ServiceSpec

POINT_LABEL: Final = "com.pyswarm.restore-points"
"""On a volume, or on a service for all its volumes: `off`, or the size up to which a `local` volume is copied."""

OFF: Final = "off"

DEFAULT_LIMIT_BYTES: Final = 10 << 30


def limit_of(spec: ServiceSpec, mount: Mount) -> int:
    """Return the size up to which a mount's volume is copied, or 0 if it gets no restore points."""
    labels: Mapping[str, str] = mount.volume.labels if mount.volume else {}
    limit_bytes = _parse(labels.get(POINT_LABEL, spec.labels.get(POINT_LABEL, "")))
    return DEFAULT_LIMIT_BYTES if limit_bytes is None else limit_bytes


def point_label_problems(labels: Mapping[str, str]) -> Iterator[Problem]:
    if (value := labels.get(POINT_LABEL)) is not None and _parse(value) is None:
        yield Problem(
            f"the label {POINT_LABEL} has the invalid value {value[:80]!r}", f"Use {OFF}, or a size such as 50g."
        )


def too_large(limit_bytes: int, *, has_many_files: bool = False) -> str:
    because = " with its many files" if has_many_files else ""
    return (
        f"it is beyond the limit of {format_bytes(limit_bytes)}{because}; raise that with the label "
        f"{POINT_LABEL}=SIZE, or make it a cluster volume"
    )


def _parse(value: str) -> int | None:
    try:
        return 0 if value == OFF else min(parse_bytes(value), 2**62)
    except InvalidArgument:
        return None
