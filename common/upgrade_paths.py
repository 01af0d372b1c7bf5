"""Which releases may share a cluster with this one, and the message for all others (pure)."""

import re
from typing import Final

from pyswarm.proto.errors import FailedPrecondition

PREVIOUS_RELEASE: Final = (0, 7)
"""A rolling upgrade starts from this release. An older cluster is upgraded cold."""

COLD_UPGRADE_REMEDY: Final = (
    "Upgrade cold: stop pyswarmd on all managers, upgrade the workers, then upgrade the managers and start them. "
    "Containers keep running. See docs/guides/upgrading.md."
)


def release_of(version: str) -> tuple[int, int] | None:
    """Return the major and minor number; None for a version that is unknown."""
    match = re.match(r"([0-9]{1,6})\.([0-9]{1,6})", version)
    return None if match is None else (int(match[1]), int(match[2]))


def is_earlier_release(version: str) -> bool:
    release = release_of(version)
    return release is not None and release <= PREVIOUS_RELEASE


def is_too_old(version: str) -> bool:
    return (release_of(version) or PREVIOUS_RELEASE) < PREVIOUS_RELEASE


def unsupported_upgrade(subject: str, version: str = "") -> FailedPrecondition:
    """`subject` names what runs the old release, as in "manager m2"."""
    subject = f"{subject} ({version})" if version else subject
    major, minor = PREVIOUS_RELEASE
    return FailedPrecondition(
        f"{subject} is too old for a rolling upgrade, which needs {major}.{minor}.0 or later",
        remedy=COLD_UPGRADE_REMEDY,
    )
