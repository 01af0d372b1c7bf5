"""Answer `Dispatcher.SyncTrust`: store a trust report and return the roots that its sender should trust.

The I/O side of `trust_reports.py` in the parent package.
"""

from pyswarm.common.clock import Clock
from pyswarm.manager.core.ca.renewal import certified_node
from pyswarm.manager.core.dispatcher.trust_reports import (
    RenewalSlots,
    TrustReport,
    expected_trust_report,
    head_start_seconds,
    record_report,
)
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import dispatcher_pb2 as pb


class TrustSync:
    def __init__(self, *, writer: Writer, clock: Clock) -> None:
        self._writer = writer
        self._clock = clock
        self._renewal_slots = RenewalSlots()

    async def sync(self, node_id: str, role: Role, request: pb.SyncTrustRequest) -> pb.SyncTrustResponse:
        """`role` is the role in the sender's certificate. Raises NotFound, and any error of the write."""
        report = TrustReport(request.bundle_digest, request.issuer_digest)
        snapshots: list[Snapshot] = []

        def decide(snapshot: Snapshot) -> Plan:
            snapshots.append(snapshot)
            return record_report(snapshot, certified_node(snapshot, node_id), role, report)

        # A quorum confirms the last snapshot: by the write, or by a read barrier if the plan is empty.
        await self._writer.update(decide, attempts=20)
        snapshot = snapshots[-1]
        assert snapshot.cluster is not None
        root_ca = snapshot.cluster.root_ca
        response = pb.SyncTrustResponse(bundle_pem=root_ca.bundle_pem, signing_root_pem=root_ca.certificate_pem)
        expected = expected_trust_report(root_ca)
        only_adds_root = len(root_ca.trusted_pems) > 1 and report.bundle_digest != expected.bundle_digest
        if role is not Role.MANAGER and report != expected and not only_adds_root:
            response.wait_seconds = self._renewal_slots.wait_seconds(
                node_id, now=self._clock.monotonic(), at_least_seconds=head_start_seconds(snapshot)
            )
        return response
