"""Client for the NodeStorage service: query many nodes through one manager, a few at a time."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.concurrency.dedicated_task import run_together
from pyswarm.proto.errors import NoLeader, PermissionDenied, SwarmError, Unreachable
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1.runtime_pb2 import CollectGarbageResponse

CONCURRENT_QUERIES: Final = 16
"""A quarter of the relay's per-user stream limit, which leaves room for the user's other streams."""

QUERY_TIMEOUT_SECONDS: Final = 70.0
"""Longer than the leader waits for a node, so that the error comes from the leader and names the cause."""


Answer = TypeVar("Answer")


class StorageReports(NamedTuple):
    """Both mappings are keyed by node id."""

    reports: dict[str, pb.NodeStorageReport]
    failures: dict[str, SwarmError]


async def query_nodes(
    channel: Any, node_ids: Sequence[str], *, totals: bool = False, volume_sizes: bool = False, kept_files: bool = False
) -> StorageReports:
    """Query each node. Errors that are not specific to a node, such as a refusal or a lost quorum, are raised."""
    request = partial(pb.GetNodeStorageRequest, totals=totals, volume_sizes=volume_sizes, kept_files=kept_files)
    method = service_stub(channel, pb, "NodeStorage").GetNodeStorage
    return StorageReports(*await _call_for_each(node_ids, method, request))


async def prune_nodes(
    channel: Any, node_ids: Sequence[str]
) -> tuple[dict[str, CollectGarbageResponse], dict[str, SwarmError]]:
    """Return what each node has freed and the failures, by node id. Raises as `query_nodes` does."""
    method = service_stub(channel, pb, "NodeStorage").PruneNode
    return await _call_for_each(node_ids, method, pb.PruneNodeRequest)


async def _call_for_each(
    node_ids: Sequence[str], method: Callable[..., Awaitable[Answer]], request: Callable[..., object]
) -> tuple[dict[str, Answer], dict[str, SwarmError]]:
    answers: dict[str, Answer] = {}
    failures: dict[str, SwarmError] = {}

    async def query_each(pending: Iterator[str]) -> None:
        for node_id in pending:
            try:
                answers[node_id] = await method(request(node_id=node_id), timeout=QUERY_TIMEOUT_SECONDS)
            except (PermissionDenied, NoLeader, Unreachable):
                raise
            except SwarmError as error:
                failures[node_id] = error

    pending = iter(node_ids)
    await run_together(*(partial(query_each, pending) for _ in range(CONCURRENT_QUERIES)))
    return answers, failures
