"""Read the API's unions: mappings in which exactly one of several fields is set."""

from collections.abc import Sequence

from pyswarm.cli.kubernetes.reader import Reader


def one_of(union: Reader, keys: Sequence[str]) -> str:
    """Return the key that is set. If there is none or more than one, report an error and return ""."""
    present = [key for key in keys if union.has(key)]
    if len(present) > 1:
        union.error(present[1], f"cannot be combined with {present[0]}", "Remove one of them.")
    elif not present:
        union.error("", f"has none of {', '.join(keys)}", "Add one of them.")
    return present[0] if len(present) == 1 else ""
