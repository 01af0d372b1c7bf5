"""Parse the `filters` parameter of Docker's API, which is JSON (pure)."""

from collections.abc import Collection

from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.json_object import parse_json
from pyswarm.proto.errors import InvalidArgument

_FORMAT_REMEDY = 'Write filters as {"label": ["a=b"]} or {"label": {"a=b": true}}.'


def parse_filters(text: str, known: Collection[str]) -> Filters:
    """Parse filters in list or map form. Raises InvalidArgument, also for a key that is not in `known`."""
    document = parse_json(text, what="filter") if text else None
    if not isinstance(document, dict | None):
        raise InvalidArgument("invalid filter", remedy=_FORMAT_REMEDY)
    filters = {}
    for key, values in (document or {}).items():
        if key not in known:
            raise InvalidArgument(f"Invalid filter '{key}'", remedy=f"Valid filters: {', '.join(sorted(known))}.")
        if not isinstance(values, dict | list | None) or not all(isinstance(value, str) for value in values or ()):
            raise InvalidArgument("invalid filter", remedy=_FORMAT_REMEDY)
        if values:
            filters[key] = tuple(values)
    return Filters(filters)
