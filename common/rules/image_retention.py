"""The reasons for which a node retains an image, and the key of each entry (pure).

`common/node/kept_images.py` stores the entries.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from pyswarm.common.values.image_reference import parse_reference

FOR_A_TASK: Final = "task"
FOR_A_ROLLBACK: Final = "rollback"
FOR_THE_CLUSTER: Final = "cluster"
"""The node is one of the image's holders: there may be no registry to pull it from again."""

ASSIGNMENT_SECONDS: Final = 60.0
"""A new copy is spared for this long, which covers the time until an assignment or a container protects it."""


def retention_key(reference: str) -> str:
    """Return an image's digest, or its whole reference where that has none. Raises InvalidReference."""
    parsed = parse_reference(reference)
    return parsed.digest or str(parsed)


def image_retention_reason(digest: str, references: Iterable[str], retained: Mapping[str, str]) -> str:
    """Return the strongest reason to retain an image with this manifest and these names, or "" if there is none."""
    reasons = {retained.get(key) for key in (digest, *(name.rpartition("@")[2] for name in references))}
    return next((reason for reason in (FOR_THE_CLUSTER, FOR_A_TASK, FOR_A_ROLLBACK) if reason in reasons), "")
