"""Cluster methods of the Control service: settings, join tokens and the unlock key."""

from typing import Any

from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.pki.unlock_key import UNLOCK_KEY_BYTES
from pyswarm.common.rules.node_support.rootless import USER_NAMESPACE, is_rootless_cluster, needs_root
from pyswarm.common.validation.specs import validate_cluster_spec
from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.api.servicer import StoreServicer
from pyswarm.manager.core.ca.tokens import rotate_join_token
from pyswarm.manager.core.operations.cluster import check_floating_address, update_cluster
from pyswarm.manager.core.operations.path_encryption import with_encryption, with_key_rotation
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.errors import Internal, InvalidArgument
from pyswarm.proto.model.confinement import AUTO
from pyswarm.proto.model.objects import Cluster
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.model.states import Role
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2

log = get_logger(__name__)


class ClusterMethods(StoreServicer):
    """Mixed into the Control servicer."""

    async def GetCluster(self, request: pb.GetClusterRequest, context: Any) -> types_pb2.Cluster:
        message = to_message(caller_rights().redact(require_cluster(await self._read())), types_pb2.Cluster)
        if request.omit_join_tokens:
            message.root_ca.ClearField("join_tokens")
        return message

    async def UpdateCluster(self, request: pb.UpdateClusterRequest, context: Any) -> types_pb2.Cluster:
        spec = from_message(request.spec, ClusterSpec)
        validate_cluster_spec(spec)
        if request.default_user_namespace not in ("", AUTO):
            raise InvalidArgument("the default user namespace is not valid", remedy='Send "auto", or "" for none.')
        fresh_key = self._entropy.bytes(UNLOCK_KEY_BYTES)

        def update(snapshot: Snapshot) -> Plan:
            cluster = require_cluster(snapshot)
            if request.floating_address:
                check_floating_address(snapshot, request.floating_address)
            if request.HasField("floating_address"):
                cluster = replace(cluster, floating_address=request.floating_address, is_floating_address_paused=False)
            if request.default_user_namespace and is_rootless_cluster(snapshot.nodes()):
                raise needs_root(USER_NAMESPACE)
            if request.HasField("default_user_namespace"):
                cluster = replace(cluster, default_user_namespace=request.default_user_namespace)
            if request.HasField("encrypts_data_path"):
                cluster = with_encryption(cluster, is_on=request.encrypts_data_path, now=self._clock.now())
            if request.rotate_data_path_keys:
                cluster = with_key_rotation(snapshot, cluster)
            return update_cluster(
                cluster,
                request.version,
                spec,
                fresh_key=fresh_key,
                rotate_unlock_key=request.rotate_unlock_key,
                now=self._clock.now(),
            )

        await self._writer.update(update)
        log.info("cluster updated", autolock=spec.autolock, rotated_unlock_key=request.rotate_unlock_key)
        return to_message(caller_rights().redact(require_cluster(self._store.view)), types_pb2.Cluster)

    async def GetUnlockKey(self, request: pb.GetUnlockKeyRequest, context: Any) -> pb.UnlockKey:
        cluster = require_cluster(await self._read())
        return pb.UnlockKey(key=cluster.unlock_key, version=cluster.version)

    async def RotateJoinToken(self, request: pb.RotateJoinTokenRequest, context: Any) -> types_pb2.JoinTokens:
        role = Role(request.role)
        if role is Role.UNSET:
            raise InvalidArgument("no role given", remedy="Rotate the token of `worker` or of `manager`.")
        secret = self._entropy.bytes(16)

        def rotate(snapshot: Snapshot) -> Plan:
            cluster = require_cluster(snapshot)
            root_ca = rotate_join_token(cluster.root_ca, role, secret)
            return Plan((Update(replace(cluster, root_ca=root_ca)),), why=f"rotated the {role.name.lower()} join token")

        await self._writer.update(rotate)
        log.info("join token rotated", role=role.name.lower())
        return to_message(require_cluster(self._store.view).root_ca.join_tokens, types_pb2.JoinTokens)


def require_cluster(snapshot: Snapshot) -> Cluster:
    if snapshot.cluster is None:
        raise Internal("the cluster object is missing from the store")
    return snapshot.cluster
