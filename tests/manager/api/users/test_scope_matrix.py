"""Every method that scoped users may call, on a stack in their scope and on another, through both managers.

Nothing is replaced here. A new method that admits scoped users fails this test until it has a request below.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from typing import Any

import grpc.aio
import pytest
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from lib.managers.access_table import documented_access, every_method, path_of
from lib.managers.user_cluster import EnrolledUser, UserCluster, user_cluster
from lib.specs.builders import a_service_spec

from pyswarm.manager.api.access.scope import stack_of
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import NotFound, PermissionDenied, SwarmError
from pyswarm.proto.model.objects import STACK_LABEL, Config, Network, Secret, Service
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import (
    alerts_pb2,
    copies_pb2,
    logs_pb2,
    metrics_pb2,
    networks_pb2,
    overview_pb2,
    releases_pb2,
    types_pb2,
    usage_pb2,
)
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1.control_pb2_grpc import ControlStub

pytestmark = pytest.mark.long

_numbers = count()


class Stack:
    """A stack that was deployed twice, with a service, and an unused secret, config and network."""

    def __init__(self, cluster: UserCluster, prefix: str) -> None:
        self._cluster = cluster
        self.name = f"{prefix}{next(_numbers):03}"
        self.labels = {STACK_LABEL: self.name}
        for revision in "12":
            cluster.as_root(lambda channel: ControlStub(channel).ApplyStack(self.deployment(revision)))  # noqa: B023
        self.service, self.secret, self.config, self.network = self.objects()

    def objects(self) -> list[Any]:
        snapshot = self._cluster.snapshot
        kinds = (Service, Secret, Config, Network)
        return [each for kind in kinds for each in snapshot.all(kind) if stack_of(each) == self.name]

    def specs(self) -> list[Any]:
        return [each.spec for each in self.objects()]

    def is_in(self, response: str) -> bool:
        ids = [each.id for each in (self.service, self.secret, self.config, self.network)]
        return any(trace in response for trace in (self.name, *ids))

    def named(self, suffix: str) -> dict[str, Any]:
        return {"name": f"{self.name}_{suffix}", "labels": self.labels}

    def service_spec(self, suffix: str = "web", revision: str = "3") -> types_pb2.ServiceSpec:
        spec = a_service_spec(f"{self.name}_{suffix}", labels={**self.labels, "revision": revision})
        return to_message(spec, types_pb2.ServiceSpec)

    def deployment(self, revision: str = "3") -> pb.ApplyStackRequest:
        return pb.ApplyStackRequest(
            name=self.name,
            services=[self.service_spec(revision=revision)],
            secrets=[pb.NewSecret(spec=types_pb2.SecretSpec(**self.named("key")), data=b"1")],
            configs=[types_pb2.ConfigSpec(**self.named("conf"), data=b"1")],
            networks=[types_pb2.NetworkSpec(**self.named("net"))],
        )

    def relabelled(self, subject: Secret | Config) -> dict[str, Any]:
        return {"id": subject.id, "version": subject.version, "labels": {**self.labels, "new": "label"}}


READS: dict[str, Callable[[Stack], Message]] = {
    "Control.ListServices": lambda s: pb.ListServicesRequest(ids=[s.service.id]),
    "Control.ListTasks": lambda s: pb.ListTasksRequest(stack=s.name),
    "Control.ListSecrets": lambda _: pb.ListSecretsRequest(),
    "Control.ListConfigs": lambda _: pb.ListConfigsRequest(),
    "Control.Explain": lambda s: pb.ExplainRequest(name=s.service.id),
    "Control.Events": lambda s: pb.EventsRequest(since=s.service.created_at - 1, until=time.time()),
    "Control.Watch": lambda s: pb.WatchRequest(after_version=s.service.version - 1, service_id=s.service.id),
    "Control.PlanStack": Stack.deployment,
    "Control.PlanRollbackStack": lambda s: pb.RollbackStackRequest(name=s.name),
    "Alerts.ListAlerts": lambda _: alerts_pb2.ListAlertsRequest(),
    "Metrics.GetClusterMetrics": lambda _: metrics_pb2.GetClusterMetricsRequest(),
    "Networks.ListNetworks": lambda _: networks_pb2.ListNetworksRequest(),
    "Usage.GetUsage": lambda _: usage_pb2.GetUsageRequest(with_services=True, with_nodes=True, with_tasks=True),
    "Usage.GetUsageHistory": lambda s: usage_pb2.GetUsageHistoryRequest(services=[s.service.id]),
    "Overview.GetOverview": lambda _: overview_pb2.GetOverviewRequest(),
    "Overview.ListTaskPage": lambda s: overview_pb2.ListTaskPageRequest(stack=s.name),
}
"""In scope, the response shows the stack."""

WRITES: dict[str, Callable[[Stack], Message]] = {
    "Control.CreateService": lambda s: pb.CreateServiceRequest(spec=s.service_spec("new")),
    "Control.UpdateService": lambda s: pb.UpdateServiceRequest(
        id=s.service.id, version=s.objects()[0].version, spec=s.service_spec()
    ),
    "Control.RemoveService": lambda s: pb.RemoveServiceRequest(id=s.service.id),
    "Control.CreateSecret": lambda s: pb.CreateSecretRequest(spec=types_pb2.SecretSpec(**s.named("new")), data=b"1"),
    "Control.UpdateSecret": lambda s: pb.UpdateSecretRequest(**s.relabelled(s.secret)),
    "Control.RemoveSecret": lambda s: pb.RemoveSecretRequest(id=s.secret.id),
    "Control.CreateConfig": lambda s: pb.CreateConfigRequest(spec=types_pb2.ConfigSpec(**s.named("new"), data=b"1")),
    "Control.UpdateConfig": lambda s: pb.UpdateConfigRequest(**s.relabelled(s.config)),
    "Control.RemoveConfig": lambda s: pb.RemoveConfigRequest(id=s.config.id),
    "Control.RotatePayload": lambda s: pb.RotatePayloadRequest(kind="secret", name=s.secret.spec.name, data=b"2"),
    "Control.PrunePayloads": lambda _: pb.PrunePayloadsRequest(kind="secret", everything=True),
    "Control.ApplyStack": Stack.deployment,
    "Control.RollbackStack": lambda s: pb.RollbackStackRequest(name=s.name),
    "Control.RemoveStack": lambda s: pb.RemoveStackRequest(name=s.name),
    "Control.Write": lambda s: pb.WriteRequest(
        writes=[pb.ClusterWrite(remove_service=pb.RemoveServiceRequest(id=s.service.id))]
    ),
    "Networks.CreateNetwork": lambda s: networks_pb2.CreateNetworkRequest(spec=types_pb2.NetworkSpec(**s.named("new"))),
    "Networks.RemoveNetwork": lambda s: networks_pb2.RemoveNetworkRequest(id=s.network.id),
    "Networks.PruneNetworks": lambda s: networks_pb2.PruneNetworksRequest(ids=[s.network.id]),
}
"""In scope, the stack changes."""

NEED_NODES: dict[str, Callable[[Stack], Message]] = {
    "Control.RebalanceServices": lambda s: pb.RebalanceServicesRequest(ids=[s.service.id]),
    "Copies.GetCopy": lambda s: copies_pb2.GetCopyRequest(stack=s.name),
    "Logs.SubscribeLogs": lambda s: logs_pb2.SubscribeLogsRequest(service_ids=[s.service.id]),
    "Releases.DiffReleases": lambda s: releases_pb2.DiffReleasesRequest(stack=s.name, old=1, new=2),
    "Releases.ListReleases": lambda s: releases_pb2.ListReleasesRequest(stack=s.name),
    "Releases.WaitRelease": lambda s: releases_pb2.WaitReleaseRequest(stack=s.name, number=1),
    "Releases.LockStack": lambda s: releases_pb2.LockStackRequest(stack=s.name, reason="an incident"),
    "Releases.UnlockStack": lambda s: releases_pb2.UnlockStackRequest(stack=s.name),
    "Overview.GetRestriction": lambda s: overview_pb2.GetRestrictionRequest(service_id=s.service.id),
}
"""In scope, they succeed with nothing to do, since no task runs. Out of scope, they must fail."""

WITHOUT_STACK = {
    "Audit.RecordEngineRequest",
    "CAStatus.CheckExternalCAs",
    "ClusterImages.ListClusterImages",
    "ClusterImages.WatchClusterImage",
    "Control.ExplainNodeLoss",
    "Control.GetCluster",
    "Control.GetInfo",
    "Control.GetRemoteImage",
    "Control.ListNodes",
    "Control.ListRegistryLogins",
    "Metrics.ListManagerMetrics",
    "Needs.ListPassedOver",
    "Needs.ListUnmetNeeds",
    "RaftOperations.GetStatus",
    "Routes.GetProxy",
    "StackVolumes.GetImageVolumes",
    "Users.WatchCaller",
    "Users.WhoAmI",
}
"""They act on no stack's object. tests/manager/api/access searches responses for other stacks' names."""

NEED_TASKS = {"NodeStorage.GetNodeStorage", "Relay.Authorize", "Relay.ListProcesses", "Relay.Open"}
"""They need a running agent: tests/manager/api/relay/test_streams.py calls them in and out of a scope."""

NEED_IMAGES = {
    "Relay.ListBuilds",
    "Relay.CancelBuild",
    "ClusterImages.RemoveClusterImage",
    "Relay.LocateImageForClient",
    "Relay.StoreImagesForClient",
}
"""tests/e2e/projects/test_remote_builds.py and relay/test_open_builds.py call them in and out of a scope."""

NEED_VOLUMES = {
    "Volumes.BackupStack",
    "Volumes.BackupVolume",
    "Volumes.ListManagedVolumes",
    "Volumes.PlanVolumeRestore",
    "Volumes.RestoreVolume",
    "Volumes.DiscardVolumeCopy",
    "Volumes.GetVolumeOperation",
    "StackVolumes.ListStackVolumes",
    "StackVolumes.RemoveStackVolume",
    "StackVolumes.QueryFolder",
}
"""tests/manager/features/volumes/test_volumes_api.py and test_stack_backup.py,
tests/manager/api/access/test_folder_access.py, tests/e2e/projects/test_data.py and test_retained_folders.py
call them in and out of a scope.
"""

NEED_BACKUPS = {
    "TargetBackups.ListBackupFiles",
    "TargetBackups.ListTargetBackups",
    "TargetBackups.ListTargetVolumes",
    "TargetBackups.ReadBackupFile",
}
"""tests/cli/commands/test_target_browsing.py calls them in and out of a scope."""

NEED_RELEASES = {"Control.PlanPromoteStack", "Control.PromoteStack", "Releases.AbortRelease"}
"""They depend on a release's phase. tests/manager/api/test_releases_api.py calls them in and out of a scope."""

NEED_ROUTES = {"Routes.ListRoutes", "Routes.SubscribeRouteLogs", "Routes.StartMaintenance", "Routes.EndMaintenance"}
"""tests/manager/features/routes calls them with routes in and out of a scope."""

REQUESTS = READS | WRITES | NEED_NODES
ACCESS = documented_access()
SCOPED = {m.full_name.removeprefix("pyswarm.v1."): m for m in every_method() if ACCESS[path_of(m)].scoped}


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster(managers=2) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def users(cluster: UserCluster) -> dict[str, EnrolledUser]:
    return {role: cluster.add_user(role, UserRole[role.upper()], stacks=("shop*",)) for role in ("viewer", "operator")}


async def respond(channel: grpc.aio.Channel, method: MethodDescriptor, request: Message) -> str:
    """Return the encoded response; of a stream, what arrives until it ends or, after its first message, pauses."""
    kind = "_".join("stream" if streams else "unary" for streams in (method.client_streaming, method.server_streaming))
    encoded = request.SerializeToString()
    call = getattr(channel, kind)(path_of(method))(iter([encoded]) if method.client_streaming else encoded, timeout=30)
    if not method.server_streaming:
        return repr(await call)
    messages = [await call.read()]
    with suppress(TimeoutError):
        while messages[-1] is not grpc.aio.EOF:
            messages.append(await asyncio.wait_for(call.read(), 0.3 if method.name == "Watch" else None))
    return repr(messages)


def test_every_method_for_scoped_users_is_covered():
    elsewhere = NEED_TASKS | NEED_IMAGES | NEED_VOLUMES | NEED_BACKUPS | NEED_RELEASES | NEED_ROUTES
    assert SCOPED.keys() == REQUESTS.keys() | WITHOUT_STACK | elsewhere


@pytest.mark.parametrize("target", ["leader", "follower"])
@pytest.mark.parametrize("name", REQUESTS)
def test_a_method_works_in_scope_and_nowhere_else(
    cluster: UserCluster, users: dict[str, EnrolledUser], name: str, target: str
):
    method, manager = SCOPED[name], getattr(cluster, target)
    own, other = Stack(cluster, "shop"), Stack(cluster, "other")
    own_specs, other_specs = own.specs(), other.specs()
    cluster.until_replicated()

    def call(role: str, stack: Stack) -> str | SwarmError:
        request = REQUESTS[name](stack)
        try:
            return cluster.call(lambda: users[role].channel(manager), lambda c: respond(c, method, request))
        except SwarmError as error:
            return error

    for role in users:
        if role == "viewer" and ACCESS[path_of(method)].user == "operator":
            assert [type(call(role, stack)) for stack in (own, other)] == [PermissionDenied] * 2
            assert own.specs() == own_specs
            continue
        outside, inside = call(role, other), call(role, own)
        assert isinstance(inside, str), inside
        assert not other.is_in(inside)
        assert own.is_in(inside) or name not in READS
        assert (own.specs() != own_specs) == (name in WRITES)
        if isinstance(outside, SwarmError) or name in NEED_NODES:
            assert isinstance(outside, NotFound | PermissionDenied), outside
        elif name != "Control.Write":  # its errors are part of the response, and quote the request
            assert not other.is_in(outside)
    assert other.specs() == other_specs
