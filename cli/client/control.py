"""Client for the control API: takes and returns model objects, and accepts names and ids as users type them.

Every call has a deadline. Calls go to the manager given by `--host` (admin_certificate.py provides the certificate), to
the managers of a context (`cli/contexts`), or else to the local manager over its unix socket.

What only one or two methods need is imported there: every command that calls a manager loads this module.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from pyswarm.cli.client.local.local_manager import check_local_manager
from pyswarm.cli.records import ServiceRow, StackChange, StackDeploy, StackResult, TaskList, row_with_status
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.channel import open_local_channel
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common import previous_release
from pyswarm.common.concurrency.deferred_loop import ensure_event_loop
from pyswarm.common.rpc.limits import LOG_HANDOVER_SECONDS
from pyswarm.common.specs.content_policy import REFUSE_CHANGES, ContentPolicy
from pyswarm.proto.codec.messages import R, check_understood, from_message, to_message
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Cluster, Config, JoinTokens, Node, Revision, Secret, Service, Task
from pyswarm.proto.model.spec import ClusterSpec, ConfigSpec, NodeSpec, SecretSpec, ServiceSpec
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import registry_pb2, types_pb2

if TYPE_CHECKING:
    from pyswarm.cli.client.releases import Releases
    from pyswarm.common.backup.metadata import BackupMetadata
    from pyswarm.proto.v1 import control_pb2_grpc, logs_pb2, logs_pb2_grpc, raft_pb2, raft_pb2_grpc

T = TypeVar("T")

CALL_TIMEOUT_SECONDS = 30.0


class ControlClient:
    def __init__(self, channel: Any) -> None:
        self.channel = channel
        self._stub: control_pb2_grpc.ControlAsyncStub = service_stub(channel, pb, "Control")

    # -- the cluster

    async def info(self) -> pb.Info:
        return await self._stub.GetInfo(pb.GetInfoRequest(), timeout=CALL_TIMEOUT_SECONDS)

    async def cluster(self, *, with_tokens: bool = True) -> Cluster:
        """Return the cluster object. Reading its join tokens is recorded in the audit log."""
        request = pb.GetClusterRequest(omit_join_tokens=not with_tokens)
        return _decode_for_update(await self._stub.GetCluster(request, timeout=CALL_TIMEOUT_SECONDS), Cluster)

    def trust_roots(self, bundle_pem: str) -> None:
        """Add these root CAs to the context's trusted ones, so that it can reconnect after a root rotation."""
        if (trust_roots := getattr(self.channel, "trust_roots", None)) is not None:
            trust_roots(bundle_pem)

    async def update_cluster(
        self,
        cluster: Cluster,
        spec: ClusterSpec,
        *,
        rotate_unlock_key: bool = False,
        floating_address: str | None = None,
        default_user_namespace: str | None = None,
        encrypts_data_path: bool | None = None,
        rotate_data_path_keys: bool = False,
    ) -> None:
        """Write `spec`, unless the cluster object changed since `cluster` was read (OutOfSequence)."""
        request = pb.UpdateClusterRequest(
            version=cluster.version,
            spec=to_message(spec, types_pb2.ClusterSpec),
            rotate_unlock_key=rotate_unlock_key,
            floating_address=floating_address,
            default_user_namespace=default_user_namespace,
            encrypts_data_path=encrypts_data_path,
            rotate_data_path_keys=rotate_data_path_keys,
        )
        await self._stub.UpdateCluster(request, timeout=CALL_TIMEOUT_SECONDS)

    async def unlock_key(self) -> str | None:
        """Return the key that unlocks managers, None when the cluster is not autolocked."""
        from pyswarm.common.pki.unlock_key import format_unlock_key

        response = await self._stub.GetUnlockKey(pb.GetUnlockKeyRequest(), timeout=CALL_TIMEOUT_SECONDS)
        return format_unlock_key(response.key) if response.key else None

    async def raft_status(self) -> "raft_pb2.RaftStatusResponse":
        """Return the Raft status. Any manager answers, even without a quorum."""
        from pyswarm.proto.v1 import raft_pb2

        stub: raft_pb2_grpc.RaftOperationsAsyncStub = service_stub(self.channel, raft_pb2, "RaftOperations")
        return await stub.GetStatus(raft_pb2.RaftStatusRequest(), timeout=CALL_TIMEOUT_SECONDS)

    async def rotate_data_key(self) -> int:
        """Rotate the key that encrypts this manager's files; return how many older keys are retained."""
        from pyswarm.proto.v1 import raft_pb2

        stub: raft_pb2_grpc.RaftOperationsAsyncStub = service_stub(self.channel, raft_pb2, "RaftOperations")
        response = await stub.RotateDataKey(raft_pb2.RaftRotateDataKeyRequest(), timeout=CALL_TIMEOUT_SECONDS)
        return int(response.older_keys)

    async def rotate_join_token(self, role: Role) -> JoinTokens:
        request = pb.RotateJoinTokenRequest(role=types_pb2.Role.ValueType(role))
        return from_message(await self._stub.RotateJoinToken(request, timeout=CALL_TIMEOUT_SECONDS), JoinTokens)

    # -- nodes

    async def nodes(self) -> list[Node]:
        response = await self._stub.ListNodes(pb.ListNodesRequest(), timeout=CALL_TIMEOUT_SECONDS)
        return [from_message(message, Node) for message in response.nodes]

    async def node(self, name: str) -> Node:
        """Return the node with this id, hostname or unique id prefix; `self` is the manager that answers."""
        reference = (await self.info()).node_id if name == "self" else name
        require_name(reference, "node")
        response = await self._stub.ListNodes(pb.ListNodesRequest(ids=[reference]), timeout=CALL_TIMEOUT_SECONDS)
        if not response.nodes:
            raise NotFound(f"no such node: {name}", remedy="Run `pyswarm node ls` to list the nodes.")
        return _decode_for_update(response.nodes[0], Node)

    async def update_node(self, node: Node, spec: NodeSpec) -> None:
        request = pb.UpdateNodeRequest(id=node.id, version=node.version, spec=to_message(spec, types_pb2.NodeSpec))
        await self._stub.UpdateNode(request, timeout=CALL_TIMEOUT_SECONDS)

    async def remove_node(self, node_id: str, *, force: bool) -> None:
        # A node that is still connected first hands over its logs.
        seconds = CALL_TIMEOUT_SECONDS + (LOG_HANDOVER_SECONDS if force else 0.0)
        await self._stub.RemoveNode(pb.RemoveNodeRequest(id=node_id, force=force), timeout=seconds)

    # -- services and tasks

    async def services(self, names: Sequence[str] = (), *, stack: str = "", one_offs: bool = False) -> list[ServiceRow]:
        """A stack's jobs of `compose run` are left out, unless `one_offs` is set: they are no part of its file."""
        for name in names:
            require_name(name, "service")
        request = pb.ListServicesRequest(ids=names, stack=stack)
        response = await self._stub.ListServices(request, timeout=CALL_TIMEOUT_SECONDS)
        statuses, unknown = {status.service_id: status for status in response.statuses}, pb.ServiceStatus()
        decode = _decode_for_update if names else from_message
        return [
            row_with_status(decode(row, Service), statuses.get(row.id, unknown), assessed_at=response.assessed_at)
            for row in response.services
            if one_offs or not stack or not row.spec.task_template.HasField("one_off")
        ]

    async def service(self, name: str) -> Service:
        """Return the service with this id, name or unique id prefix."""
        return (await self.service_row(name)).service

    async def service_row(self, name: str) -> ServiceRow:
        """Like `service`, with its task counts."""
        rows = await self.services([name])
        if not rows:
            raise NotFound(f"no such service: {name}", remedy="Run `pyswarm service ls` to list the services.")
        return rows[0]

    async def create_service(self, spec: ServiceSpec, *, logins: Mapping[str, Login] | None = None) -> Service:
        """Create a service. `logins` are keyed by registry; the service stores the login for pulling its image."""
        request = pb.CreateServiceRequest(
            spec=to_message(spec, types_pb2.ServiceSpec),
            logins=_login_messages(logins),
            has_port_labels=previous_release.managers_ignore_port_labels(spec.labels),
        )
        return from_message(await self._stub.CreateService(request, timeout=CALL_TIMEOUT_SECONDS), Service)

    async def update_service(
        self, service: Service, spec: ServiceSpec, *, rollback: bool = False, logins: Mapping[str, Login] | None = None
    ) -> Service:
        """Write `spec`, unless the service changed since `service` was read (OutOfSequence)."""
        request = pb.UpdateServiceRequest(
            id=service.id,
            version=service.version,
            spec=to_message(spec, types_pb2.ServiceSpec),
            rollback=rollback,
            has_port_labels=previous_release.managers_ignore_port_labels(spec.labels),
            logins=_login_messages(logins),
            removes_newer_fields=previous_release.MANAGERS_NEED_CLIENT_FLAGS,
            removes_route_options=previous_release.MANAGERS_NEED_CLIENT_FLAGS,
        )
        return from_message(await self._stub.UpdateService(request, timeout=CALL_TIMEOUT_SECONDS), Service)

    async def hold_update(
        self, service: Service, *, resume: bool, logins: Mapping[str, Login] | None = None
    ) -> Service:
        """Pause or resume the update in progress."""
        hold = pb.UPDATE_RESUME if resume else pb.UPDATE_PAUSE
        request = pb.UpdateServiceRequest(
            id=service.id, version=service.version, hold=hold, logins=_login_messages(logins)
        )
        return from_message(await self._stub.UpdateService(request, timeout=CALL_TIMEOUT_SECONDS), Service)

    async def restart_service(self, service: Service) -> Service:
        """Replace its tasks, and keep the files of persistent replicas. A job is run now instead."""
        spec = to_message(service.spec, types_pb2.ServiceSpec)
        request = pb.UpdateServiceRequest(id=service.id, version=service.version, spec=spec, restart=True)
        return from_message(await self._stub.UpdateService(request, timeout=CALL_TIMEOUT_SECONDS), Service)

    async def set_stopped(self, service: Service, *, is_stopped: bool) -> None:
        """Stop the service's tasks or start them again, without changing its spec."""
        request = pb.UpdateServiceRequest(id=service.id, is_stopped=is_stopped)
        await self._stub.UpdateService(request, timeout=CALL_TIMEOUT_SECONDS)

    async def record_pulled_images(self, service: Service, images: Sequence[str]) -> None:
        """Leave newer digests of the service's images for the next `pyswarm up`."""
        request = pb.UpdateServiceRequest(id=service.id, pulled_images=images)
        await self._stub.UpdateService(request, timeout=CALL_TIMEOUT_SECONDS)

    async def remove_service(self, service_id: str) -> None:
        await self._stub.RemoveService(pb.RemoveServiceRequest(id=service_id), timeout=CALL_TIMEOUT_SECONDS)

    async def rebalance(self, names: Sequence[str], *, dry_run: bool) -> list[pb.PlannedMove]:
        """Spread services evenly (all of them if none is named) and return the planned moves."""
        request = pb.RebalanceServicesRequest(ids=names, dry_run=dry_run)
        response = await self._stub.RebalanceServices(request, timeout=CALL_TIMEOUT_SECONDS)
        return list(response.moves)

    async def tasks(
        self,
        *,
        service_ids: Sequence[str] = (),
        node_ids: Sequence[str] = (),
        ids: Sequence[str] = (),
        stack: str = "",
    ) -> TaskList:
        request = pb.ListTasksRequest(service_ids=service_ids, node_ids=node_ids, ids=ids, stack=stack)
        return decode_task_list(await self._stub.ListTasks(request, timeout=CALL_TIMEOUT_SECONDS))

    # -- secrets and configs

    async def create_secret(self, spec: SecretSpec) -> Secret:
        request = pb.CreateSecretRequest(spec=to_message(spec, types_pb2.SecretSpec), data=spec.data)
        return from_message(await self._stub.CreateSecret(request, timeout=CALL_TIMEOUT_SECONDS), Secret)

    async def secrets(self, names: Sequence[str] = ()) -> list[Secret]:
        """Return the secrets with these ids, names or unique id prefixes, without their data."""
        response = await self._stub.ListSecrets(pb.ListSecretsRequest(ids=names), timeout=CALL_TIMEOUT_SECONDS)
        return [from_message(message, Secret) for message in response.secrets]

    async def remove_secret(self, name: str) -> None:
        await self._stub.RemoveSecret(pb.RemoveSecretRequest(id=name), timeout=CALL_TIMEOUT_SECONDS)

    async def create_config(self, spec: ConfigSpec) -> Config:
        request = pb.CreateConfigRequest(spec=to_message(spec, types_pb2.ConfigSpec))
        return from_message(await self._stub.CreateConfig(request, timeout=CALL_TIMEOUT_SECONDS), Config)

    async def configs(self, names: Sequence[str] = ()) -> list[Config]:
        """Return the configs of these ids, names or unique id prefixes."""
        response = await self._stub.ListConfigs(pb.ListConfigsRequest(ids=names), timeout=CALL_TIMEOUT_SECONDS)
        return [from_message(message, Config) for message in response.configs]

    async def remove_config(self, name: str) -> None:
        await self._stub.RemoveConfig(pb.RemoveConfigRequest(id=name), timeout=CALL_TIMEOUT_SECONDS)

    async def rotate_payload(self, kind: str, name: str, data: bytes) -> pb.RotatePayloadResponse:
        """Create a new version of a secret or config and switch the services to it."""
        request = pb.RotatePayloadRequest(kind=kind, name=name, data=data)
        return await self._stub.RotatePayload(request, timeout=CALL_TIMEOUT_SECONDS)

    async def prune_payloads(self, kind: str, *, everything: bool) -> list[str]:
        request = pb.PrunePayloadsRequest(kind=kind, everything=everything)
        return list((await self._stub.PrunePayloads(request, timeout=CALL_TIMEOUT_SECONDS)).names)

    # -- registry logins

    async def set_registry_login(self, registry: str, login: Login) -> bool:
        """Store a cluster-wide login for a registry, and return whether the registry verified it."""
        request = pb.SetRegistryLoginRequest(registry=registry, login=to_message(login, registry_pb2.RegistryLogin))
        return (await self._stub.SetRegistryLogin(request, timeout=CALL_TIMEOUT_SECONDS)).is_verified

    async def remove_registry_login(self, registry: str) -> None:
        """Raises NotFound if the cluster has no login for the registry."""
        request = pb.RemoveRegistryLoginRequest(registry=registry)
        await self._stub.RemoveRegistryLogin(request, timeout=CALL_TIMEOUT_SECONDS)

    async def registry_logins(self) -> list[pb.RegistryLoginSummary]:
        """Return the logins of the cluster and of its services, without their passwords."""
        request = pb.ListRegistryLoginsRequest(with_services=True)
        return list((await self._stub.ListRegistryLogins(request, timeout=CALL_TIMEOUT_SECONDS)).logins)

    # -- stacks

    @property
    def releases(self) -> "Releases":
        from pyswarm.cli.client.releases import Releases

        return Releases(self.channel)

    async def apply_stack(
        self,
        name: str,
        services: Sequence[ServiceSpec],
        *,
        secrets: Sequence[SecretSpec] = (),
        configs: Sequence[ConfigSpec] = (),
        networks: Sequence[NetworkSpec] = (),
        leaves_networks: bool = False,
        policy: ContentPolicy = REFUSE_CHANGES,
        prune: bool,
        logins: Mapping[str, Login] | None = None,
    ) -> tuple[list[StackChange], Sequence[str]]:
        """Return the changes and the managers' warnings."""
        deploy = StackDeploy(name, services, secrets, configs, networks, leaves_networks, policy, prune, logins or {})
        result = await self.deploy_stack(deploy)
        return list(result.changes), result.warnings

    async def deploy_stack(self, deploy: StackDeploy) -> StackResult:
        """Like `apply_stack`, with all options and the full result."""
        return await self.releases.submit(deploy)

    async def plan_stack(
        self,
        name: str,
        services: Sequence[ServiceSpec],
        *,
        secrets: Sequence[SecretSpec] = (),
        configs: Sequence[ConfigSpec] = (),
        networks: Sequence[NetworkSpec] = (),
        leaves_networks: bool = False,
        policy: ContentPolicy = REFUSE_CHANGES,
        prune: bool,
    ) -> pb.StackPlan:
        """Return what `apply_stack` would do."""
        deploy = StackDeploy(name, services, secrets, configs, networks, leaves_networks, policy, prune)
        return await self.plan_deploy(deploy)

    async def plan_deploy(self, deploy: StackDeploy) -> pb.StackPlan:
        """Return what `deploy_stack` would do."""
        return await self.releases.plan(deploy)

    async def rollback_stack(self, name: str) -> list[StackChange]:
        """Submit a rollback to the last release that worked, without waiting. `releases` has the other options."""
        return list((await self.releases.rollback(name)).changes)

    async def remove_stack(self, name: str) -> list[StackChange]:
        response = await self._stub.RemoveStack(pb.RemoveStackRequest(name=name), timeout=CALL_TIMEOUT_SECONDS)
        return [StackChange(change.id, change.name, change.action, change.kind) for change in response.changes]

    async def explain(self, name: str) -> pb.Explanation:
        """Explain the current state of the task, service or node with this name."""
        require_name(name, "task, service or node")
        return await self._stub.Explain(pb.ExplainRequest(name=name), timeout=CALL_TIMEOUT_SECONDS)

    # -- streams: these last as long as the caller reads them

    async def backup(self) -> AsyncIterator["BackupMetadata | bytes"]:
        """Yield the backup's metadata, then its chunks."""
        from pyswarm.common.backup.metadata import BackupMetadata  # no other command needs it

        async for message in self._stub.Backup(pb.BackupRequest()):
            if message.HasField("facts"):
                facts = message.facts
                yield BackupMetadata(facts.cluster_id, facts.version, facts.created_at, facts.server_version)
            else:
                yield message.piece

    def events(self, *, since: float, until: float, kinds: Sequence[str]) -> AsyncIterator[pb.ClusterEvent]:
        """Yield a first message with the start of the manager's event history, then past and live events."""
        return aiter(self._stub.Events(pb.EventsRequest(since=since, until=until, kinds=kinds)))

    def watch(
        self,
        *,
        kinds: Sequence[str],
        service_id: str = "",
        node_id: str = "",
        stack: str = "",
        after_version: int = 0,
    ) -> AsyncIterator[pb.WatchEvents]:
        """Yield an empty message once the watch is established, then one message per version with matching changes.

        With `after_version` the watch resumes after that version instead of the current one. `VersionTooOld` means that
        the managers' history does not go back that far.
        """
        request = pb.WatchRequest(
            kinds=kinds, service_id=service_id, node_id=node_id, stack=stack, after_version=after_version
        )
        return aiter(self._stub.Watch(request))

    def logs(
        self,
        *,
        service_ids: Sequence[str],
        task_ids: Sequence[str],
        options: "logs_pb2.LogOptions",
        search: "logs_pb2.LogSearch | None" = None,
    ) -> AsyncIterator["logs_pb2.LogMessage"]:
        from pyswarm.proto.v1 import logs_pb2

        stub: logs_pb2_grpc.LogsAsyncStub = service_stub(self.channel, logs_pb2, "Logs")
        request = logs_pb2.SubscribeLogsRequest(
            service_ids=service_ids, task_ids=task_ids, options=options, search=search
        )
        return aiter(stub.SubscribeLogs(request))


def decode_task_list(response: Any) -> TaskList:
    return TaskList(
        tuple(from_message(message, Task) for message in response.tasks),
        {message.id: from_message(message, Revision) for message in response.revisions},
        {message.id: from_message(message, Node) for message in response.nodes},
        {message.id: from_message(message, Service) for message in response.services},
    )


def _decode_for_update(message: Any, record: type[R]) -> R:
    """Decode an object that may be edited. Its spec is written back as decoded, so it must have no unknown fields."""
    check_understood(message.spec)
    return from_message(message, record)


def _login_messages(logins: Mapping[str, Login] | None) -> dict[str, registry_pb2.RegistryLogin]:
    return {registry: to_message(login, registry_pb2.RegistryLogin) for registry, login in (logins or {}).items()}


@asynccontextmanager
async def connect(settings: Settings) -> AsyncIterator[ControlClient]:
    """Yield a client of the manager that `settings` select. Raises NotAManager, Unavailable."""
    channel: AbstractAsyncContextManager[Any]
    if settings.host:
        await ensure_event_loop()
        from pyswarm.cli.client.local.admin_certificate import open_host_channel

        channel = await open_host_channel(settings)
    elif settings.context is not None:
        await ensure_event_loop()
        from pyswarm.cli.contexts.channel import open_context_channel

        channel = open_context_channel(settings.context)
    else:
        await check_local_manager(settings)
        channel = open_local_channel(settings.paths.manager_socket)
    async with channel as connected:
        yield ControlClient(connected)


def require_name(name: str, kind: str) -> None:
    if not name.strip():
        raise InvalidArgument(f"the {kind} name must not be empty", remedy=f"Give the name or id of a {kind}.")
