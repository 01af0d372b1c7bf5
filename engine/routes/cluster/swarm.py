"""`/swarm`: the cluster's settings, root CA, join tokens and unlock key. Only on managers."""

import asyncio

from pyswarm.common.clients.root_rotation import ROTATE_TIMEOUT_SECONDS, rotate_request
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.pki.unlock_key import format_unlock_key
from pyswarm.engine.docker_json.ca_update import CAUpdate, read_ca_update
from pyswarm.engine.docker_json.certificate import swarm_tls_info
from pyswarm.engine.docker_json.swarm_json import cluster_json, read_cluster
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, empty, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.routes.cluster.managers import check_version, manager, requested_version
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.objects import Cluster, ExternalCA, RootCA
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.proto.v1.root_rotation_pb2_grpc import RootRotationsStub

routes = Routes()


@routes.on("GET", "/swarm")
async def inspect(request: Request) -> Response:
    async with manager(request.node) as control:
        cluster = from_message(await control.GetCluster(pb.GetClusterRequest()), Cluster)
    tokens = cluster.root_ca.join_tokens
    result = cluster_json(cluster, swarm_tls_info(cluster.root_ca))
    return json_response({**result, "JoinTokens": {"Worker": tokens.worker, "Manager": tokens.manager}})


@routes.on("POST", "/swarm/update", precondition=400)
async def update(request: Request) -> Response:
    async with manager(request.node) as control:
        version, body = requested_version(request, "swarm"), RecordingObject((await request.json()).sent)
        cluster = from_message(await control.GetCluster(pb.GetClusterRequest(omit_join_tokens=True)), Cluster)
        check_version(cluster.version, version)
        spec = read_cluster(body, cluster.spec)
        # Enabling autolock generates a new key anyway, and without autolock there is no key.
        rotates_unlock_key = request.flag("rotateManagerUnlockKey") and spec.autolock and cluster.spec.autolock
        ca_update = await asyncio.to_thread(read_ca_update, body, cluster, spec, _read_servers)
        if ca_update is not None:
            await _update_ca(request, ca_update, spec, version)
        if ca_update is None or rotates_unlock_key:
            await control.UpdateCluster(
                pb.UpdateClusterRequest(
                    version=version if ca_update is None else 0,
                    spec=to_message(spec, types_pb2.ClusterSpec),
                    rotate_unlock_key=rotates_unlock_key,
                )
            )
        for flag, role in (("rotateWorkerToken", types_pb2.WORKER), ("rotateManagerToken", types_pb2.MANAGER)):
            if request.flag(flag):
                await control.RotateJoinToken(pb.RotateJoinTokenRequest(role=role))
    return empty(200)


@routes.on("GET", "/swarm/unlockkey")
async def unlock_key(request: Request) -> Response:
    async with manager(request.node) as control:
        key = (await control.GetUnlockKey(pb.GetUnlockKeyRequest())).key
    return json_response({"UnlockKey": format_unlock_key(key) if key else ""})


async def _update_ca(request: Request, update: CAUpdate, spec: ClusterSpec, version: int) -> None:
    """Change the CA and the other settings in one write, so that a refused CA changes nothing."""
    rpc_request = rotate_request(
        certificate_pem=update.certificate_pem,
        key_pem=update.key_pem,
        external_cas=update.external_cas,
        spec=spec,
        version=version,
    )
    stub = RootRotationsStub(request.node.channel(request.node.paths.manager_socket))
    await stub.RotateRootCA(rpc_request, timeout=ROTATE_TIMEOUT_SECONDS)


def _read_servers(config: RecordingObject, root_ca: RootCA) -> tuple[ExternalCA, ...]:
    # Imported lazily: cryptography would double the memory of a server that only changes other settings.
    from pyswarm.engine.docker_json.ca_config import read_external_cas

    return read_external_cas(config, stored=root_ca.external_cas)
