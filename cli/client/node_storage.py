"""Client for the NodeStorage service: query many nodes through one manager, a few at a time."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from pyswarm.cli.client.older_managers import requiring_upgraded_managers
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.dedicated_task import run_together
from pyswarm.proto.errors import NoLeader, PermissionDenied, SwarmError, Unreachable
from pyswarm.proto.v1 import node_storage_pb2 as pb

CONCURRENT_QUERIES: Final = 16
"""A quarter of the relay's per-user stream limit, which leaves room for the user's other streams."""

QUERY_TIMEOUT_SECONDS: Final = 70.0
"""Longer than the leader waits for a node, so that the error comes from the leader and names the cause."""


class StorageReports(NamedTuple):
    """Both mappings are keyed by node id."""

    reports: dict[str, pb.NodeStorageReport]
    failures: dict[str, SwarmError]


async def query_nodes(
    channel: Any, node_ids: Sequence[str], *, totals: bool = False, volume_sizes: bool = False, kept_files: bool = False
) -> StorageReports:
    """Query each node. Errors that are not specific to a node, such as a refusal or a lost quorum, are raised."""
    stub, results = service_stub(channel, pb, "NodeStorage"), StorageReports({}, {})

    async def query_each(pending: Iterator[str]) -> None:
        for node_id in pending:
            request = pb.GetNodeStorageRequest(
                node_id=node_id, totals=totals, volume_sizes=volume_sizes, kept_files=kept_files
            )
            try:
                results.reports[node_id] = await stub.GetNodeStorage(request, timeout=QUERY_TIMEOUT_SECONDS)
            except (PermissionDenied, NoLeader, Unreachable):
                raise
            except SwarmError as error:
                results.failures[node_id] = error

    pending = iter(node_ids)
    with requiring_upgraded_managers(
        "a manager runs an older version, which cannot query the storage of other nodes",
        alternative="run the command on each node",
    ):
        await run_together(*(partial(query_each, pending) for _ in range(CONCURRENT_QUERIES)))
    return results
