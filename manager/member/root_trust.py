"""A manager's part in a root rotation: follow the trust bundle, and replace connections made under the old root.

Every certificate holder takes the same steps (common/pki/trust_follower.py). The local store only triggers them. The
bundle to install comes from the leader, because a follower's store lags and is replayed from the log at every start.
"""

import asyncio
from collections.abc import Callable, Sequence

import grpc.aio

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.log import get_logger
from pyswarm.common.pki.trust import is_trusted
from pyswarm.common.pki.trust_follower import SYNC_SECONDS, CertificateHolder, TrustFollower
from pyswarm.common.rpc.forward import LeaderForwarder
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.trust_reports import is_report_due
from pyswarm.manager.raft.engine import RaftEngine
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Overrun, Store
from pyswarm.proto.errors import NoLeader
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import dispatcher_pb2 as pb
from pyswarm.proto.v1 import dispatcher_pb2_grpc

log = get_logger(__name__)


class ManagerTrust:
    def __init__(
        self,
        certificate: CertificateHolder,
        *,
        engine: RaftEngine,
        store: Store,
        forwarders: Sequence[LeaderForwarder],
        dispatcher: Callable[[], Dispatcher | None],
        open_api: Callable[[str], grpc.aio.Channel],
    ) -> None:
        """`dispatcher` returns this manager's dispatcher while it leads, and None otherwise."""
        self._certificate = certificate
        self._engine = engine
        self._store = store
        self._forwarders = forwarders
        self._dispatcher = dispatcher
        self._open_api = open_api
        self._node_id = engine.self_member.node_id
        self._follower = TrustFollower(certificate, sync=self._sync, reconnect=self._reconnect, entropy=SYSTEM_ENTROPY)

    async def run(self) -> None:
        """Follow the trust bundle until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follower.run(), name="trust-follower")
            while True:
                snapshot, commits = self._store.view_and_watch({"cluster"})
                with commits:
                    try:
                        self._check_bundle(snapshot)
                        async for commit in commits:
                            self._check_bundle(commit.snapshot)
                    except Overrun:
                        log.info("rereading the cluster object: the watch missed changes")

    def _check_bundle(self, snapshot: Snapshot) -> None:
        if snapshot.cluster is None:
            return
        root_ca = snapshot.cluster.root_ca
        self._follower.notice(root_ca.bundle_pem, is_report_due=is_report_due(snapshot, self._node_id, Role.MANAGER))
        if root_ca.rotation is None:
            # Agents may still have sessions on the old connections until the rotation is over.
            for forwarder in self._forwarders:
                forwarder.end_superseded_calls()

    async def _sync(self, request: pb.SyncTrustRequest) -> pb.SyncTrustResponse:
        if (dispatcher := self._dispatcher()) is not None:
            return await dispatcher.trust.sync(self._node_id, Role.MANAGER, request)
        leader = self._engine.leadership.leader
        if leader is None:
            raise NoLeader("the cluster has no leader")
        async with self._open_api(leader.api_addr) as channel:
            response: pb.SyncTrustResponse = await dispatcher_pb2_grpc.DispatcherStub(channel).SyncTrust(
                request, timeout=SYNC_SECONDS
            )
            return response

    async def _reconnect(self) -> None:
        for forwarder in self._forwarders:
            await forwarder.reconnect()
        await self._engine.replace_links(lambda pem: is_trusted(pem, self._certificate.certificates().root))
