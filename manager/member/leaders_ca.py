"""Renew this manager's certificate through the leader, which may be this manager.

A leader whose certificate has expired is unreachable, even through its own ports. It renews its own certificate first;
the other managers and nodes can then renew theirs (manager/core/ca/renewal.py). Each renewal is confirmed by a quorum.
"""

from collections.abc import Awaitable, Callable

import grpc.aio

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.pki.identity import identity_of, is_valid_at, issued_at_of
from pyswarm.common.rpc.expired import RENEWAL_SECONDS, renew_expired
from pyswarm.common.rpc.forward import Leadership
from pyswarm.common.rpc.identity import Caller
from pyswarm.common.rpc.tls import Source, certificates_of
from pyswarm.proto.errors import NoLeader
from pyswarm.proto.v1 import ca_pb2 as pb
from pyswarm.proto.v1 import ca_pb2_grpc

Renew = Callable[[pb.RenewNodeCertificateRequest, Caller], Awaitable[pb.RenewNodeCertificateResponse]]


class LeaderCAClient:
    local_renew: Renew | None = None
    """The local CA's renew method, set once this manager is serving."""

    def __init__(
        self,
        leadership: Leadership,
        *,
        certificates: Callable[[], Source],
        open_api: Callable[[str], grpc.aio.Channel],
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        self._leadership = leadership
        self._certificate_source = certificates
        self._open_api = open_api
        self._clock = clock

    async def certify(self, request: pb.RenewNodeCertificateRequest) -> pb.RenewNodeCertificateResponse:
        """Return the leader's response. Raises SwarmError."""
        is_leader, leader = self._leadership()
        current = certificates_of(self._certificate_source())
        if is_leader and self.local_renew is not None:
            identity = identity_of(current.certificate)
            issued_at = issued_at_of(current.certificate)
            return await self.local_renew(
                request, Caller(identity.node_id, identity.role, identity.cluster_id, issued_at=issued_at)
            )
        if leader is None:
            raise NoLeader("the cluster has no leader")
        if not is_valid_at(current.certificate, self._clock.now()):
            return await renew_expired(leader, current, request.csr_pem)
        async with self._open_api(leader) as channel:
            response: pb.RenewNodeCertificateResponse = await ca_pb2_grpc.CAStub(channel).RenewNodeCertificate(
                request, timeout=RENEWAL_SECONDS
            )
            return response
