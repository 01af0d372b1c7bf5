"""Parse a retention policy for backups or snapshots (pure). `restic/retention.py` applies it."""

import re
from typing import Final

from pyswarm.proto.errors import InvalidArgument

DEFAULT_KEEP: Final = "daily=7,weekly=4,monthly=6"
_RULE: Final = re.compile(r"(last|hourly|daily|weekly|monthly|yearly)=([0-9]{1,6})")
_REMEDY: Final = f"Write counts for last, hourly, daily, weekly, monthly or yearly, such as {DEFAULT_KEEP}."


def parse_keep(text: str) -> dict[str, int]:
    """Return the count of each rule in a policy such as `daily=7,weekly=4`. Raises InvalidArgument."""
    keep: dict[str, int] = {}
    for part in text.split(","):
        rule = _RULE.fullmatch(part.strip())
        if rule is None:
            raise InvalidArgument(f'invalid retention rule "{part.strip()}"', remedy=_REMEDY)
        if rule[1] in keep:
            raise InvalidArgument(f'the retention policy names "{rule[1]}" twice', remedy=_REMEDY)
        keep[rule[1]] = int(rule[2])
    if not any(keep.values()):
        raise InvalidArgument("the retention policy keeps no backup", remedy=_REMEDY)
    return keep
