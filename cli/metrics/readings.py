"""Read everything that one scrape needs from the managers. If one call fails, the other results are still used."""

import asyncio
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Final, TypeVar

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.monitoring.usage import get_usage
from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.client.storage.backup_overview import read_backup_overview
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.services.routes import RouteOverview
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.proto.errors import SwarmError, Unavailable
from pyswarm.proto.v1 import ca_pb2, metrics_pb2, raft_pb2, usage_pb2, users_pb2

T = TypeVar("T")

TIMEOUT_SECONDS: Final = 8.0
"""Below Prometheus' default `scrape_timeout` of 10 s, so that a slow leader does not hide the managers' metrics."""


@dataclass(frozen=True)
class Readings:
    """The responses for one scrape. A field is None if its call failed. `raft` and `managers` work without a leader."""

    raft: raft_pb2.RaftStatusResponse | None = None
    managers: metrics_pb2.ListManagerMetricsResponse | None = None
    cluster: metrics_pb2.ClusterMetrics | None = None
    usage: usage_pb2.GetUsageResponse | None = None
    external_cas: ca_pb2.CheckExternalCAsResponse | None = None
    backups: BackupOverview | None = None
    routes: RouteOverview | None = None
    per_task: bool = False
    failure: SwarmError | None = None
    """The error of the first call that failed."""

    @property
    def is_empty(self) -> bool:
        return all(part is None for part in (self.raft, self.managers, self.cluster, self.usage, self.external_cas))


async def read_metrics(client: ControlClient, *, per_task: bool) -> Readings:
    """Make all calls concurrently. Raises no SwarmError."""
    metrics = service_stub(client.channel, metrics_pb2, "Metrics")
    ca_status = service_stub(client.channel, ca_pb2, "CAStatus")
    usage_request = usage_pb2.GetUsageRequest(with_services=True, with_nodes=True, with_tasks=per_task)
    # Two groups, because `gather` is typed for at most six arguments.
    first_group = asyncio.gather(
        _result_of(client.raft_status()),
        _result_of(metrics.ListManagerMetrics(metrics_pb2.ListManagerMetricsRequest())),
        _result_of(metrics.GetClusterMetrics(metrics_pb2.GetClusterMetricsRequest())),
        _result_of(get_usage(client.channel, usage_request)),
        _result_of(ca_status.CheckExternalCAs(ca_pb2.CheckExternalCAsRequest())),
    )
    (raft, managers, cluster, usage, external_cas), backups, routes = await asyncio.gather(
        first_group,
        _result_of(_read_backups(client)),
        _result_of(RoutesClient(client.channel).routes(with_traffic=True)),
    )
    results = raft, managers, cluster, usage, external_cas, backups, routes
    return Readings(
        raft=_unless_failed(raft),
        managers=_unless_failed(managers),
        cluster=_unless_failed(cluster),
        usage=_unless_failed(usage),
        external_cas=_unless_failed(external_cas),
        backups=_unless_failed(backups),
        routes=_unless_failed(routes),
        per_task=per_task,
        failure=next((result for result in results if isinstance(result, SwarmError)), None),
    )


async def _read_backups(client: ControlClient) -> BackupOverview:
    """Skip the targets for a user who is limited to stacks, because each refusal would be in the audit log."""
    users = service_stub(client.channel, users_pb2, "Users")
    identity = await users.WhoAmI(users_pb2.WhoAmIRequest())
    return await read_backup_overview(client, with_targets=not identity.user.spec.stacks)


async def _result_of(call: Awaitable[T]) -> T | SwarmError:
    try:
        # Do not use the call's own timeout, which restarts whenever a context fails over to another manager.
        async with asyncio.timeout(TIMEOUT_SECONDS):
            return await call
    except TimeoutError:
        return Unavailable(
            f"the managers did not return their metrics within {TIMEOUT_SECONDS:g} s",
            remedy="As root on a manager, `pyswarm raft status` shows whether they have a quorum.",
        )
    except SwarmError as error:
        return error


def _unless_failed(result: T | SwarmError) -> T | None:
    return None if isinstance(result, SwarmError) else result
