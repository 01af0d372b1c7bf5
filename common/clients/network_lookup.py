"""The order in which the CLI and the Docker API search this node's networks and the cluster's."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from pyswarm.common.docker_api.networks import is_exact_match
from pyswarm.proto.errors import NotFound, SwarmError
from pyswarm.proto.model.objects import Network

T = TypeVar("T")


async def local_or_cluster(
    reference: str,
    local: Network | None,
    in_cluster: Callable[[], Awaitable[T]],
    *,
    not_found: tuple[type[SwarmError], ...] = (NotFound,),
) -> Network | T:
    """Return `local`, this node's match for `reference`, or the result of `in_cluster`.

    A local network's full name or id comes first, then the cluster's networks, then a local network's id prefix.
    """
    if local is not None and is_exact_match(local, reference):
        return local
    try:
        return await in_cluster()
    except not_found:
        if local is None:
            raise
        return local
