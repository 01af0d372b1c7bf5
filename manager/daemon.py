"""The manager daemon: wires together Raft, the store, the API listeners and the leader's loops."""

import asyncio
import gc
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import grpc.aio
import msgspec
from cryptography import x509

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.retry import run_periodically
from pyswarm.common.daemon.free_memory import trim_heap_when_idle
from pyswarm.common.daemon.supervisor_client import notify_each_supervisor, notify_supervisor
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.log import get_logger
from pyswarm.common.node.instance import check_not_duplicate
from pyswarm.common.pki.identity import check_time
from pyswarm.common.pki.trust import check_trusted
from pyswarm.common.pki.unlock_key import format_unlock_key
from pyswarm.common.rpc.client import open_channel, open_node_channel
from pyswarm.common.rpc.expired import bootstrap_address
from pyswarm.common.rpc.forward import LeaderForwarder
from pyswarm.common.rpc.server import (
    AuthInterceptor,
    ListenerKind,
    add_secure_port,
    build_server,
    serve_unix,
)
from pyswarm.common.rpc.tls import (
    Source,
    bootstrap_credentials,
    certificates_of,
    channel_credentials,
    server_credentials,
)
from pyswarm.common.stored_paths import path_exists
from pyswarm.manager.api.audit.auditor import Auditor, manager_hosts
from pyswarm.manager.api.audit.interceptor import AuditInterceptor
from pyswarm.manager.api.audit.log import AuditLogs
from pyswarm.manager.api.audit.recorder import Recorder
from pyswarm.manager.api.caller import authorize_caller
from pyswarm.manager.api.feature import Feature, Term
from pyswarm.manager.api.identity.ca import CAServicer
from pyswarm.manager.api.logs import LogBroker
from pyswarm.manager.api.unknown_fields import UnknownFieldFilter
from pyswarm.manager.api.users.directory import StoredUsers
from pyswarm.manager.api.users.rate_limit import CertifyRateLimiter
from pyswarm.manager.config import ManagerConfig, join_host_port
from pyswarm.manager.core.ca.renewal import check_renewable
from pyswarm.manager.core.ca.signer import Signer
from pyswarm.manager.core.clock.cluster_clock import ClusterClock
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.identity_guard import DuplicateFilter
from pyswarm.manager.core.leader.dead_nodes import remove_dead_nodes
from pyswarm.manager.core.leader.failures import FailureLog
from pyswarm.manager.core.leader.leadership import during_leadership, follow_addresses, lead
from pyswarm.manager.core.leader.offload import DecisionThread
from pyswarm.manager.core.leader.root_rotation import drive_root_rotation
from pyswarm.manager.core.leader.runner import Loop, run_loops
from pyswarm.manager.features.catalogue import all_features
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.member.admission import Admission
from pyswarm.manager.member.autolock import Autolock
from pyswarm.manager.member.certificate import ManagerCertificate, adopt_node_certificate
from pyswarm.manager.member.clock_monitor import ClockMonitor
from pyswarm.manager.member.corruption_check import CorruptionChecker
from pyswarm.manager.member.initial_objects import initial_objects_file, read_initial_objects
from pyswarm.manager.member.leaders_ca import LeaderCAClient
from pyswarm.manager.member.recover import undo_interrupted_replace
from pyswarm.manager.member.root_trust import ManagerTrust
from pyswarm.manager.migrations.leader import Migrator
from pyswarm.manager.migrations.previous_format import FORMAT_7
from pyswarm.manager.raft.engine import RaftEngine
from pyswarm.manager.raft.port import Member
from pyswarm.manager.raft.tls import raft_ssl_contexts
from pyswarm.manager.sealing.keys import Kek, KeyFile, create_key_file, has_key_file, open_key_file
from pyswarm.manager.servicers import services_by_listener
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.checkpoints import Checkpoint
from pyswarm.manager.store.gc_tuning import collect_periodically
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.errors import ERROR_STATUSES
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import RESET_STATE_REMEDY, FailedPrecondition, PermissionDenied, SwarmError
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import ManagerStatus, Node
from pyswarm.proto.model.states import Reachability
from pyswarm.proto.v1 import raft_pb2, raft_pb2_grpc

log = get_logger(__name__)

STOP_SECONDS = 1.0
"""How long open calls may take to end when the daemon stops."""

HAND_OVER_SECONDS = 3.0

DUPLICATE_POLL_SECONDS = 1.0


class ManagerDaemon:
    def __init__(self, config: ManagerConfig, unlock_keys: Sequence[bytes] = ()) -> None:
        """`unlock_keys` are tried on this manager's locked state. A new cluster uses them for its autolock key."""
        self._config = config
        self._unlock_keys = unlock_keys
        self._certificate_source: Source = config.paths.certificates
        """The certificate presented to peers: the node's, until the manager has been issued a separate one."""
        self._admission = Admission(config, open_api=self._open_api)
        self._member = Member(config.raft_id, config.node_id, config.raft_addr, config.api_addr)
        self._clock = ClusterClock(SYSTEM_CLOCK)
        self._clock_monitor = ClockMonitor(
            self._clock,
            node_id=config.node_id,
            agents=lambda: self._dispatcher.nodes.clocks if self._dispatcher is not None else None,
        )
        audit_logs = AuditLogs(config.paths)
        self._store = Store(clock=self._clock, audit=audit_logs.replicated, conversion=FORMAT_7)
        self._auditor = Auditor(store=self._store, logs=audit_logs, clock=self._clock, node_id=config.node_id)
        self._broker = LogBroker(store=self._store, entropy=SYSTEM_ENTROPY)
        self._failure_log = FailureLog(self._clock)
        self._features: Sequence[Feature] = ()
        self._dispatcher: Dispatcher | None = None
        self._engine: RaftEngine | None = None
        self._leaders_ca = LeaderCAClient(
            self._leadership, certificates=lambda: self._certificate_source, open_api=self._open_api, clock=self._clock
        )

    async def run(self) -> None:
        """Run until cancelled. Raises when this manager must stop taking part in consensus."""
        check_not_duplicate(self._config.paths)
        self._check_journal_exists()
        keys = await self._open_keys()
        certificate = ManagerCertificate(keys, request=self._leaders_ca.certify, clock=self._clock)
        self._certificate_source = certificate.certificates
        engine = self._engine = await self._open_engine(keys)
        # Restored objects are long-lived. A GC pass over a million objects blocks the event loop for 0.6 s, which can
        # exceed the followers' election timeout.
        gc.freeze()
        try:
            async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
                group.create_task(engine.run(), name="consensus")
                group.create_task(collect_periodically(), name="garbage")
                group.create_task(self._auditor.logs.run(), name="audit-logs")
                group.create_task(trim_heap_when_idle(), name="memory")
                group.create_task(self._stop_if_duplicate(), name="duplicate-check")
                group.create_task(self._clock_monitor.run(engine), name="clock-monitor")
                if self._config.join_remote:
                    await self._admission.join(self._member, self._certificate_source)
                writer = Writer(
                    engine,
                    self._store,
                    clock=self._clock,
                    entropy=SYSTEM_ENTROPY,
                    authorize=authorize_caller,
                    auditor=self._auditor,
                )
                if self._config.is_first:
                    await self._write_initial_objects(engine, writer, keys.kek)
                lock = Autolock(
                    keys,
                    store=self._store,
                    rotate_data_key=engine.rotate_key,
                    renew_certificate=certificate.renew_soon,
                    send_keys=self._send_unlock_keys,
                )
                group.create_task(lock.run(), name="autolock")
                group.create_task(certificate.run(), name="certificate")
                users = StoredUsers(self._store, engine, fetch_report=self._fetch_report, clock=self._clock)
                group.create_task(users.run(), name="users")
                forwarders = await self._serve(stack, engine, writer, users)
                for forwarder in forwarders:
                    group.create_task(forwarder.follow(self._leaders()), name="follow-leadership")
                trust = ManagerTrust(
                    certificate,
                    engine=engine,
                    store=self._store,
                    forwarders=forwarders,
                    dispatcher=lambda: self._dispatcher,
                    open_api=self._open_api,
                )
                group.create_task(trust.run(), name="root-trust")
                feature_loops = [loop for feature in self._features for loop in feature.manager_loops]
                group.create_task(run_loops(feature_loops, self._failure_log), name="features")
                migrator = Migrator(
                    store=self._store,
                    writer=writer,
                    consensus=engine,
                    clock=self._clock,
                    failure_log=self._failure_log,
                    ping=self._ping,
                )
                group.create_task(migrator.stop_beside_old_managers(), name="release-check")
                leader_loops = during_leadership(
                    engine.watch_leadership(), partial(self._lead, migrator, engine, writer)
                )
                group.create_task(leader_loops, name="leadership")
                report = notify_each_supervisor(
                    self._config.paths.supervisor_socket, partial(self._report_to_supervisor, lock)
                )
                group.create_task(report, name="report-to-pyswarmd")
                corruption_checker = CorruptionChecker(
                    own_node_id=self._config.node_id,
                    members=engine.members,
                    store=self._store,
                    fetch_checkpoints=self._fetch_checkpoints,
                )
                group.create_task(corruption_checker.run(), name="compare-states")
        finally:
            await engine.close()

    async def hand_over(self) -> None:
        """Give leadership to another manager before stopping, if there is one."""
        engine = self._engine
        if engine is None or not engine.leadership.is_leader or len(engine.members()) < 2:
            return
        try:
            async with asyncio.timeout(HAND_OVER_SECONDS):
                await engine.transfer_leadership()
        except (SwarmError, TimeoutError) as error:
            log.warning("failed to hand over leadership", reason=str(error))

    # -- membership

    async def _stop_if_duplicate(self) -> None:
        """Raise if this machine turns out to be a clone: two managers must never vote under the same raft id."""
        await run_periodically(lambda: check_not_duplicate(self._config.paths), interval_seconds=DUPLICATE_POLL_SECONDS)

    def _check_journal_exists(self) -> None:
        """Raise FailedPrecondition if this manager is a member but its journal is missing.

        It would vote under its old raft id as if it had acknowledged nothing, and could help elect a leader that lacks
        committed entries.
        """
        config = self._config
        directory = config.paths.manager / "raft"
        undo_interrupted_replace(directory)
        if not config.is_first and not config.join_remote and not RaftEngine.has_journal(directory):
            raise FailedPrecondition(
                f"this manager's journal is gone from {directory}, including its votes and the entries it acknowledged",
                remedy=RESET_STATE_REMEDY,
            )

    async def _open_keys(self) -> KeyFile:
        """Return this manager's key file, which includes its certificate.

        A joining manager has none yet. It first obtains a certificate and then the unlock key, so that everything it
        writes is encrypted from the start.
        """
        config = self._config
        if has_key_file(config.sealing) or RaftEngine.has_state(config.paths.manager / "raft"):
            keys = open_key_file(config.sealing, unlock_keys=self._unlock_keys)
            adopt_node_certificate(keys, config.paths.certificates)
            return keys
        certificates = await self._admission.certificates()
        self._certificate_source = lambda: certificates
        kek = await self._admission.unlock_key()
        # Send the key before it is needed, so that pyswarmd can restart this process if it exits from here on.
        await self._send_unlock_keys([kek.key] if kek.key else [])
        return create_key_file(config.sealing, kek=kek, certificates=certificates)

    async def _open_engine(self, keys: KeyFile) -> RaftEngine:
        config = self._config
        directory = config.paths.manager / "raft"
        members: tuple[Member, ...] = (self._member,)
        if not config.is_first and not RaftEngine.has_state(directory):
            # Start participating before joining: committing the entry that adds this manager may need its own vote.
            members = (*await self._admission.members(), self._member)
        return await RaftEngine.open(
            member=self._member,
            members=members,
            cluster_id=config.cluster_id,
            state_machine=self._store,
            directory=directory,
            sealer=keys.sealer,
            tls=lambda: raft_ssl_contexts(self._certificate_source),
            listen=config.raft_listen,
            settings=config.raft_settings,
            is_removed=self._is_blacklisted,
            check_time=self._check_time,
            clocks=self._clock_monitor,
            hints=config.manager_hints,
        )

    async def _write_initial_objects(self, engine: RaftEngine, writer: Writer, kek: Kek) -> None:
        """Write the objects created by `pyswarm init` as the first manager's first entry."""
        file = initial_objects_file(self._config.paths)
        if not path_exists(file):
            return
        objects = read_initial_objects(file, unlock_key=kek.key)
        async for leadership in engine.watch_leadership():
            if leadership.is_ready:
                break
        if self._store.view.cluster is None:
            await writer.write([Create(self._with_manager_status(o)) for o in objects])
        # The file contains the root CA key, which must not remain on disk once it is in the encrypted store.
        file.unlink()

    def _with_manager_status(self, subject: Object) -> Object:
        if isinstance(subject, Node) and subject.id == self._config.node_id:
            member = self._member
            status = ManagerStatus(
                member.raft_id, member.api_addr, Reachability.REACHABLE, raft_port=member.custom_raft_port
            )
            return msgspec.structs.replace(subject, manager_status=status)
        return subject

    async def _report_to_supervisor(self, lock: Autolock) -> bool:
        """Send pyswarmd the unlock keys for a restart, and report that this manager has joined."""
        if not await lock.resend_keys():
            return False
        return await notify_supervisor(self._config.paths.supervisor_socket, {"op": "joined"}) is not None

    async def _send_unlock_keys(self, keys: Sequence[bytes]) -> bool:
        """Send pyswarmd the unlock keys with which to restart this manager. It holds them in memory only."""
        texts = [format_unlock_key(key) for key in keys]
        request = {"op": "unlock-keys", "keys": texts}
        return await notify_supervisor(self._config.paths.supervisor_socket, request) is not None

    # -- serving

    async def _serve(
        self, stack: AsyncExitStack, engine: RaftEngine, writer: Writer, users: StoredUsers
    ) -> tuple[LeaderForwarder, LeaderForwarder]:
        """Start the three listeners and return the leader forwarders.

        The unix socket starts last, because a response on it signals that the manager is ready.
        """
        config, store = self._config, self._store
        recorder = Recorder(
            auditor=self._auditor, store=store, writer=writer, consensus=engine, open_channel=self._open_member
        )
        audit = AuditInterceptor(recorder)  # must be the last interceptor of each listener
        new_forwarder = partial(
            LeaderForwarder,
            self._leadership,
            refusal=lambda: engine.removal,
            certificate=lambda: certificates_of(self._certificate_source).certificate,
        )
        api_forwarder = new_forwarder(self._open_leader)
        parts = ManagerParts(
            config=config,
            engine=engine,
            store=store,
            writer=writer,
            broker=self._broker,
            auditor=self._auditor,
            recorder=recorder,
            failure_log=self._failure_log,
            request_counts=Counter(dict.fromkeys((0, *ERROR_STATUSES), 0)),
            entropy=SYSTEM_ENTROPY,
            open_channel=self._open_member,
            forwarder=api_forwarder,
            signer=Signer(self._clock, own_certificates=partial(certificates_of, self._certificate_source)),
            clock=self._clock,
            check_time=self._clock_monitor.check_trusted,
            dispatcher=lambda: self._dispatcher,
            ping=self._ping,
            fetch_report=self._fetch_report,
        )
        ca = CAServicer(**parts.issuer)
        self._leaders_ca.local_renew = ca.renew
        self._features = all_features(parts)
        services = services_by_listener(parts, self._features, ca)
        join_forwarder = new_forwarder(self._open_bootstrap)
        auth = partial(
            AuthInterceptor,
            cluster_id=config.cluster_id,
            is_blacklisted=self._is_blacklisted,
            check_root=lambda pem: check_trusted(pem, certificates_of(self._certificate_source).root),
            users=users,
            on_refused=self._auditor.on_refused,
            statuses=parts.request_counts,
            clock=self._clock,
        )
        duplicates = DuplicateFilter(lambda: self._dispatcher.nodes.identities if self._dispatcher else None)
        api = build_server(
            auth(ListenerKind.MUTUAL),
            services.mutual,
            interceptors=[UnknownFieldFilter(), api_forwarder, duplicates, audit],
        )
        add_secure_port(api, config.api_listen, server_credentials(self._certificate_source))
        limiter = CertifyRateLimiter(lambda: manager_hosts(store.view), self._clock)
        anonymous = build_server(
            auth(ListenerKind.BOOTSTRAP),
            services.bootstrap,
            interceptors=[limiter, UnknownFieldFilter(), join_forwarder, audit],
        )
        add_secure_port(anonymous, config.bootstrap_listen, bootstrap_credentials(self._certificate_source))
        for port in config.former_ports:
            self._listen_on_former_port(api, port, server_credentials(self._certificate_source))
            self._listen_on_former_port(anonymous, port + 1, bootstrap_credentials(self._certificate_source))
        for server in (api, anonymous):
            await server.start()
            stack.push_async_callback(server.stop, STOP_SECONDS)
        socket = config.paths.manager_socket
        local = await serve_unix(
            socket,
            services.local,
            auth_interceptor=auth(ListenerKind.LOCAL),
            interceptors=[UnknownFieldFilter(), api_forwarder, audit],
            group_from=config.paths.docker_socket,
        )
        stack.push_async_callback(local.stop, STOP_SECONDS)
        stack.callback(lambda: socket.unlink(missing_ok=True))
        stack.push_async_callback(api_forwarder.close)
        stack.push_async_callback(join_forwarder.close)
        log.info("serving", api=config.api_listen, bootstrap=config.bootstrap_listen, node=config.node_id)
        return api_forwarder, join_forwarder

    def _listen_on_former_port(self, server: grpc.aio.Server, port: int, credentials: grpc.ServerCredentials) -> None:
        """Listen on the port unless it is taken, which may be the reason why the manager has left it."""
        try:
            add_secure_port(server, join_host_port(self._config.listen_addr, port), credentials)
        except FailedPrecondition as error:
            log.warning("failed to listen on a former port", port=port, reason=error.message)

    def _leadership(self) -> tuple[bool, str | None]:
        assert self._engine is not None
        leadership = self._engine.leadership
        leader = leadership.leader
        is_serving_leader = leadership.is_leader and leadership.is_ready and self._dispatcher is not None
        return is_serving_leader, leader.api_addr if leader is not None else None

    async def _leaders(self) -> AsyncIterator[str | None]:
        """Yield the API address of the current known leader, or None, on each leadership change."""
        assert self._engine is not None
        async for leadership in self._engine.watch_leadership():
            yield leadership.leader.api_addr if leadership.leader is not None else None

    def _check_time(self, certificate_pem: bytes) -> None:
        """Check a peer certificate's validity period, but accept a renewable one: renewal needs a quorum."""
        try:
            check_time(certificate_pem, now=self._clock.now())
        except PermissionDenied as error:
            try:
                check_renewable(self._store.view, x509.load_pem_x509_certificate(certificate_pem))
            except SwarmError as renewal_error:
                raise PermissionDenied(
                    f"{error.message}, and is not renewed: {renewal_error.message}", remedy=renewal_error.remedy
                ) from renewal_error

    def _is_blacklisted(self, node_id: str) -> bool:
        cluster = self._store.view.cluster
        return cluster is not None and cluster.blacklist.get(node_id, 0.0) > self._clock.now()

    def _open_api(self, address: str) -> grpc.aio.Channel:
        return open_channel(self._config.dial_address(address), channel_credentials(self._certificate_source))

    def _open_member(self, address: str, node_id: str) -> grpc.aio.Channel:
        """Accept only this node: another manager may have taken over its address."""
        credentials = channel_credentials(self._certificate_source)
        return open_node_channel(self._config.dial_address(address), credentials, node_id)

    def _open_leader(self, address: str) -> grpc.aio.Channel:
        assert self._engine is not None
        leader = self._engine.leadership.leader
        assert leader is not None, "a forwarder opens a channel right after it has looked up the leader"
        return self._open_member(address, leader.node_id)

    def _open_bootstrap(self, address: str) -> grpc.aio.Channel:
        return self._open_leader(bootstrap_address(self._config.dial_address(address)))

    async def _ping(self, address: str) -> raft_pb2.RaftPingResponse:
        async with self._open_api(address) as channel:
            stub = raft_pb2_grpc.RaftMembershipStub(channel)
            response: raft_pb2.RaftPingResponse = await stub.Ping(raft_pb2.RaftPingRequest(), timeout=5)
            return response

    async def _fetch_report(self, address: str) -> raft_pb2.RaftMemberReport:
        async with self._open_api(address) as channel:
            stub = raft_pb2_grpc.RaftOperationsStub(channel)
            report: raft_pb2.RaftMemberReport = await stub.Report(raft_pb2.RaftReportRequest(), timeout=5)
            return report

    async def _fetch_checkpoints(self, member: Member) -> list[Checkpoint]:
        async with self._open_member(member.api_addr, member.node_id) as channel:
            stub = raft_pb2_grpc.RaftOperationsStub(channel)
            response: raft_pb2.RaftCheckpoints = await stub.ListCheckpoints(
                raft_pb2.RaftCheckpointsRequest(), timeout=5
            )
            return [from_message(c, Checkpoint) for c in response.checkpoints]

    # -- leading

    async def _lead(
        self, migrator: Migrator, engine: RaftEngine, writer: Writer, term: int, after_outage: bool
    ) -> None:
        await migrator.lead_when_migrated(partial(self._run_leader_loops, engine, writer, term, after_outage))

    async def _run_leader_loops(self, engine: RaftEngine, writer: Writer, term: int, after_outage: bool) -> None:
        """Run the leader's loops until cancelled. This manager serves requests as the leader only meanwhile."""
        log.info("leading", term=term)
        common: dict[str, Any] = {"store": self._store, "writer": writer, "clock": self._clock}
        dispatcher = self._dispatcher = Dispatcher(
            entropy=SYSTEM_ENTROPY, hooks=self._features, after_outage=after_outage, **common
        )
        decision_thread = DecisionThread("decisions")
        store, clock = self._store, self._clock
        extra_loops = [
            Loop("dispatcher", lambda _: dispatcher.run(self._failure_log), is_vital=True),
            Loop("manager-addresses", lambda _: follow_addresses(engine.watch_members(), writer)),
            Loop("dead-nodes", partial(remove_dead_nodes, store, writer, engine, clock)),
            Loop("root-rotation", lambda _: drive_root_rotation(store, writer, SYSTEM_ENTROPY)),
        ]
        for feature in self._features:
            extra_loops += feature.leader_loops(Term(dispatcher, decision_thread)) if feature.leader_loops else ()
        try:
            await lead(
                entropy=SYSTEM_ENTROPY,
                consensus=engine,
                failure_log=self._failure_log,
                hooks=self._features,
                offload=decision_thread,
                extra_loops=extra_loops,
                wait_until_schedulable=dispatcher.nodes.until_states_valid,
                **common,
            )
        finally:
            decision_thread.close()
            log.info("no longer leading", term=term)
            self._dispatcher = None
            self._broker.end_all()
            for feature in self._features:
                if feature.end_term:
                    feature.end_term()
