"""The RootRotations service: start, force, abort and observe a rotation of the root CA."""

from collections.abc import Callable
from heapq import nsmallest
from typing import Any, Final, Unpack

from cryptography import x509
from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.pki.external_ca import validate_external_cas
from pyswarm.common.pki.imported_ca import import_ca
from pyswarm.common.pki.unlock_key import UNLOCK_KEY_BYTES
from pyswarm.common.rules.rotation_waits import can_skip, display_name, rotation_waits
from pyswarm.common.validation.specs import validate_cluster_spec
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.core.ca import rotation
from pyswarm.manager.core.ca.root import certificate_to_pem, key_to_pem, new_key, self_signed_root
from pyswarm.manager.core.ca.signer import Signer
from pyswarm.manager.core.operations.cluster import updated_cluster
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import check_understood, from_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import Cluster, ExternalCA, RootCA
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.v1 import root_rotation_pb2 as pb
from pyswarm.proto.v1 import root_rotation_pb2_grpc, types_pb2

log = get_logger(__name__)

WAITS_MAX: Final = 100  # how many blocking nodes a rotation's status lists


class RootRotationsServicer(StoreServicer, root_rotation_pb2_grpc.RootRotationsServicer):
    def __init__(
        self, *, signer: Signer, check_time: Callable[[], None] = lambda: None, **access: Unpack[StoreAccess]
    ) -> None:
        """`check_time` raises while `clock` is known to be wrong."""
        super().__init__(**access)
        self._signer = signer
        self._check_time = check_time

    async def RotateRootCA(self, request: pb.RotateRootCARequest, context: Any) -> pb.RootRotationStatus:
        check_understood(request)
        self._check_time()
        now = self._clock.now()
        spec = from_message(request.spec, ClusterSpec) if request.HasField("spec") else None
        if spec is not None:
            validate_cluster_spec(spec)
        new_ca = _requested_ca(request, require_cluster(await self._read()).root_ca, now=now)
        unlock_key = self._entropy.bytes(UNLOCK_KEY_BYTES)

        def decide(snapshot: Snapshot) -> Cluster:
            cluster = require_cluster(snapshot)
            if spec is not None:
                cluster = updated_cluster(cluster, request.version, spec, fresh_key=unlock_key, now=now)
            root_ca = rotation.start(snapshot, new_ca, force=request.force, now=now)
            return replace(cluster, root_ca=root_ca)

        # Decide once before the probe, so that nothing is signed for a refused request.
        decide(self._store.view)
        await self._signer.probe(new_ca)
        return await self._write(decide, why="the operator changed the root CA")

    async def ForceRootRotation(self, request: pb.ForceRootRotationRequest, context: Any) -> pb.RootRotationStatus:
        return await self._write(
            lambda snapshot: replace(require_cluster(snapshot), root_ca=rotation.skip_down_workers(snapshot)),
            why="the operator continued the root rotation without the workers that are down",
        )

    async def AbortRootRotation(self, request: pb.AbortRootRotationRequest, context: Any) -> pb.RootRotationStatus:
        def decide(snapshot: Snapshot) -> Cluster:
            cluster = require_cluster(snapshot)
            return replace(cluster, root_ca=rotation.abort(cluster.root_ca, force=request.force))

        return await self._write(decide, why="the operator aborted the root rotation")

    async def GetRootRotation(self, request: pb.GetRootRotationRequest, context: Any) -> pb.RootRotationStatus:
        snapshot = await self._read()
        return rotation_status(require_cluster(snapshot).root_ca, snapshot)

    async def _write(self, decide: Callable[[Snapshot], Cluster], *, why: str) -> pb.RootRotationStatus:
        await self._writer.update(lambda snapshot: Plan((Update(decide(snapshot)),), why=why))
        log.info("decided", subject="root CA", changes=1, why=why)
        snapshot = self._store.view
        return rotation_status(require_cluster(snapshot).root_ca, snapshot)


def rotation_status(root_ca: RootCA, snapshot: Snapshot) -> pb.RootRotationStatus:
    status = pb.RootRotationStatus(certificate_pem=rotation.target_certificate(root_ca), bundle_pem=root_ca.bundle_pem)
    if root_ca.rotation is None:
        return status
    skipped = [node for id in root_ca.rotation.skipped_node_ids if (node := snapshot.node(id)) and can_skip(node)]
    waits = list(rotation_waits(root_ca, snapshot.nodes()))
    status.phase = types_pb2.RotationPhase.ValueType(root_ca.rotation.phase)
    status.nodes = sum(not node.status.has_left for node in snapshot.nodes()) - len(skipped)
    status.waiting_nodes = len(waits)
    status.skipped_nodes.extend(sorted(map(display_name, skipped)))
    for node, wait in nsmallest(WAITS_MAX, waits, key=lambda pair: (not pair[1].remedy, display_name(pair[0]))):
        status.waits.add(node_id=node.id, hostname=display_name(node), reason=wait.reason, remedy=wait.remedy)
    return status


def _requested_ca(request: pb.RotateRootCARequest, current: RootCA, *, now: float) -> RootCA:
    """Return the validated CA of the request, or a generated one. Raises InvalidArgument."""
    if not request.certificate_pem:
        if request.key_pem or request.external_cas:
            raise InvalidArgument(
                "a CA key or an external CA was given without the CA certificate", remedy="Add --ca-cert."
            )
        key = new_key()
        certificate = self_signed_root(key, now=now, serial=x509.random_serial_number())
        return RootCA(certificate_pem=certificate_to_pem(certificate), key_pem=key_to_pem(key))
    external_cas = [
        replace(from_message(ca.external_ca, ExternalCA), key_pem=ca.key_pem) for ca in request.external_cas
    ]
    key_file = request.key_pem.encode() or None
    stored = (*current.external_cas, *(current.rotation.external_cas if current.rotation else ()))
    return import_ca(request.certificate_pem.encode(), key_file, validate_external_cas(external_cas, stored), now=now)
