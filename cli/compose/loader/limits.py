"""Limits on a file's size and depth, so that no file can exhaust memory or the stack.

An ordinary Kubernetes object has about 40 values and 1,200 characters, or twice the characters as indented JSON.
"""

from pyswarm.cli.compose.document import FilePosition, failure
from pyswarm.proto.errors import InvalidStackFile

CHARACTERS_MAX = 64 * 1024**2
COMPOSE_CHARACTERS_MAX = 8 * 1024**2
"""Several times what one deploy can hold. Manifests may be larger, since they often have objects that are skipped."""
DEPTH_MAX = 64
VALUES_MAX = 1_500_000
"""The limit for one file, once every alias is expanded."""
ALIASED_VALUES_MAX = 100_000
"""The maximum number of values that aliases may add to one document."""


def too_large(location: FilePosition, limit: int, unit: str) -> InvalidStackFile:
    return failure(
        location,
        f"the file has more than {limit:,} {unit}",
        "Check that it is the right file, or split it: -c A -c B.",
    )


def too_deep(location: FilePosition) -> InvalidStackFile:
    return failure(location, f"nested deeper than {DEPTH_MAX} levels", "Flatten the file.")
