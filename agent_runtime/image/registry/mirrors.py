"""Fall back through the Docker Hub mirrors (`registry-mirrors`) in order, and finally to Docker Hub itself.

As in Docker, any error from a mirror causes the whole operation to be repeated at the next one.
Layers that a failed attempt has stored are not fetched again. `client.py` makes the requests.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import TypeVar
from urllib.parse import urlsplit

from pyswarm.common.log import get_logger
from pyswarm.common.values.image_reference import DEFAULT_REGISTRY, ImageReference
from pyswarm.proto.errors import ResourceExhausted, SwarmError, Unavailable

log = get_logger(__name__)

T = TypeVar("T")

LOOKUP_SECONDS = 4.0
SLOW_SECONDS = 3.0
DEMOTED_SECONDS = 60.0
"""A mirror that took SLOW_SECONDS to fail is asked last for this long, so that not every request waits for it."""


@dataclass(frozen=True)
class Mirror:
    url: str

    @property
    def host(self) -> str:
        """The name under which the mirror's login and certificates are stored."""
        return urlsplit(self.url).netloc

    @property
    def api_root(self) -> str:
        return f"{self.url.rstrip('/')}/v2"


class Mirrors:
    """The configured mirrors, and which of them failed recently. One per daemon."""

    def __init__(self, urls: Sequence[str]) -> None:
        self._mirrors = tuple(map(Mirror, urls))
        self._demoted_until: dict[Mirror, float] = {}

    async def first_success(
        self, ref: ImageReference, read_from: Callable[[Mirror | None], Awaitable[T]], *, is_lookup: bool
    ) -> T:
        """Call `read_from` with each mirror, and with None for the registry itself, until a call succeeds.

        Clients wait ten seconds for a lookup, so a mirror gets only LOOKUP_SECONDS unless it is the last resort.
        Raises the registry's error, with those of the mirrors appended to its message.
        """
        now = asyncio.get_running_loop().time
        mirrors = self._mirrors if ref.registry == DEFAULT_REGISTRY else ()
        demoted = [item for item in mirrors if now() < self._demoted_until.get(item, 0.0)]
        preferred = [item for item in mirrors if item not in demoted]
        failures: dict[Mirror | None, SwarmError] = {}
        for mirror in (*preferred, None, *demoted):
            started_at = now()
            try:
                async with asyncio.timeout(LOOKUP_SECONDS if is_lookup and mirror in preferred else None):
                    return await read_from(mirror)
            except TimeoutError:
                if mirror is None:
                    raise
                failures[mirror] = Unavailable(f"registry {mirror.host} did not respond within {LOOKUP_SECONDS:g} s")
            except SwarmError as error:
                if isinstance(error, ResourceExhausted) or error.node_condition:
                    raise  # a local disk error, not the mirror's fault
                failures[mirror] = error
            if mirror is not None:
                log.warning("a mirror failed", mirror=mirror.url, image=str(ref), reason=failures[mirror].message)
                if isinstance(failures[mirror], Unavailable) and now() - started_at >= SLOW_SECONDS:
                    self._demoted_until[mirror] = now() + DEMOTED_SECONDS
        failure = failures.pop(None)
        if failures:
            failure.message += f" (mirrors also failed: {'; '.join(item.message for item in failures.values())})"
        raise failure
