"""Parse `--label` and the other NAME=VALUE flags (pure)."""

from collections.abc import Iterable

from pyswarm.proto.errors import InvalidArgument


def parse_labels(texts: Iterable[str], *, what: str = "label") -> dict[str, str]:
    """Return `name=value` texts as a mapping; a name alone has an empty value."""
    labels = {}
    for text in texts:
        name, _, value = text.partition("=")
        if not name:
            raise InvalidArgument(f'invalid {what} "{text}"', remedy="Use NAME=VALUE.")
        labels[name] = value
    return labels
