"""The reason why a node reaches nothing outside its cluster, where that is known, as on the hosts of a sealed lab."""

from collections.abc import Mapping
from typing import Final

OFFLINE_VARIABLE: Final = "PYSWARM_OFFLINE_REASON"


def offline_reason(environment: Mapping[str, str]) -> str:
    """Return the cause and its remedy as whole sentences, or ""."""
    return environment.get(OFFLINE_VARIABLE, "")
