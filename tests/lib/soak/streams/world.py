"""The ids, certificates and connections with which a client makes valid requests. It runs on a manager of the lab."""

import asyncio
import io
import os
import tarfile
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

import grpc.aio
from lib.pki.cluster_ca import ClusterCA
from lib.soak.streams.fixtures import CLUSTER_VOLUME, HOST, NAME, PUSHED_IMAGE
from lib.soak.streams.recipe import DIRECT_BYTES, UPLOAD_BYTES, Need

from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.volume.kept.records import KeptOrigin, KeptReason
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.common.pki.csr import make_csr
from pyswarm.common.pki.roles import MANAGER_NAME
from pyswarm.common.rpc.client import open_channel, open_unix_channel
from pyswarm.common.rpc.tls import Certificates, channel_credentials, pinned_root_credentials, read_certificates
from pyswarm.manager.core.ca.tickets import sign_ticket
from pyswarm.manager.store.snapshot_codec import decode_state_chunks
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.states import Role, TaskState
from pyswarm.proto.paths import API_PORT, BOOTSTRAP_PORT, LAYERS_PORT, NodePaths
from pyswarm.proto.v1 import (
    ca_pb2,
    ca_pb2_grpc,
    control_pb2,
    control_pb2_grpc,
    layers_pb2,
    layers_pb2_grpc,
    runtime_pb2,
    runtime_pb2_grpc,
    types_pb2,
    volume_jobs_pb2,
    volume_jobs_pb2_grpc,
    volumes_pb2,
    volumes_pb2_grpc,
)

Fields = dict[str, Any]
"""A message as the arguments of its constructor. Unlike a message, it can be pickled."""

OPERATION = "streams"
"""The volume is sealed for it."""
VISITOR = "streams-visitor"
"""A drained node without a machine. Abandoning a real agent's session would disturb the cluster's other work."""

_OPTIONS = (
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", DIRECT_BYTES // 4),
    ("grpc.enable_http_proxy", 0),
)


@dataclass
class StreamsWorld:
    """`channels` are plain gRPC channels, so that the client behaves the same with any version of `common/rpc`."""

    disks: Mapping[str, str]
    addresses: Mapping[str, str]
    managers: list[str]
    backup_target: str
    node_id: str = ""
    task_id: str = ""
    image_digest: str = ""
    diff_id: str = ""
    cluster_image: str = ""
    visitor_id: str = ""
    standby_id: str = ""
    certificates: dict[str, Certificates] = field(default_factory=dict)
    ticket: Fields = field(default_factory=dict)
    kept_files: Fields = field(default_factory=dict)
    snapshot: Fields = field(default_factory=dict)
    channels: dict[str, grpc.aio.Channel] = field(default_factory=dict)

    @property
    def paths(self) -> NodePaths:
        return NodePaths(Path(self.disks[HOST]))

    def connect(self) -> None:
        for daemon in ("runtime", "worker", "manager"):
            options = (*_OPTIONS, ("grpc.default_authority", "localhost"))
            self.channels[daemon] = grpc.aio.insecure_channel(f"unix:{self.paths.run}/{daemon}.sock", options)
        # The last manager is a follower if there are several, so these calls are forwarded.
        api, peer = f"{self.addresses[self.managers[-1]]}:{API_PORT}", f"{self.addresses[HOST]}:{LAYERS_PORT}"
        for channel, address, server, caller in (
            ("api", api, MANAGER_NAME, "manager"),
            ("api as an agent", api, MANAGER_NAME, "visitor"),
            ("peer", peer, self.node_id, "visitor"),
            ("peer as the standby", peer, self.node_id, "standby"),
        ):
            if (certificates := self.certificates.get(caller)) is not None:
                credentials = channel_credentials(lambda certificates=certificates: certificates)
                options = (*_OPTIONS, ("grpc.ssl_target_name_override", server))
                self.channels[channel] = grpc.aio.secure_channel(address, credentials, options)

    async def set_up(self, available: set[Need]) -> None:
        """Look everything up, since tasks and certificates change between runs."""
        async with open_unix_channel(self.paths.manager_socket) as manager:
            backup = control_pb2_grpc.ControlStub(manager).Backup(control_pb2.BackupRequest())
            first, *pieces = [message async for message in backup]
            view = decode_state_chunks(first.facts.version, [message.piece for message in pieces]).view
            self.node_id = next(node.id for node in view.nodes() if node.description.hostname == HOST)
            service = view.service_by_name(NAME)
            tasks = [task for task in view.tasks() if task.service_id == service.id]
            self.task_id = next(task.id for task in tasks if task.state is task.desired_state is TaskState.RUNNING)
            self.cluster_image = next(image.id for image in view.all(ClusterImage) if image.id.startswith(PUSHED_IMAGE))
            async with open_unix_channel(self.paths.runtime_socket) as runtime:
                await self._set_up_runtime(runtime)
                if Need.POOL in available:
                    await self._find_snapshot(manager, runtime)
        await self._issue_certificates(view.cluster)

    async def _set_up_runtime(self, runtime: grpc.aio.Channel) -> None:
        exchange = layers_pb2_grpc.LayerExchangeStub(runtime)
        self.image_digest = (await exchange.GetOffer(layers_pb2.GetOfferRequest(reference=PUSHED_IMAGE))).digest
        (self.diff_id,) = (await exchange.GetDocuments(layers_pb2.ImageRequest(digest=self.image_digest))).whole
        await _run_job(runtime, volume_jobs_pb2.VolumeJob.SEAL)
        origin = KeptOrigin(stack=NAME, service=NAME, task_id=self.task_id, target="/data", reason=KeptReason.DELETED)
        with directory_descriptor(self.paths.volumes / NAME / "_data") as root:
            kept_id = KeptFiles(self.paths.kept_files, time.time).save(origin, root, ["large"])
        self.kept_files = {"id": kept_id, "stack": NAME, "service": NAME}

    async def _find_snapshot(self, manager: grpc.aio.Channel, runtime: grpc.aio.Channel) -> None:
        request = volumes_pb2.ListManagedVolumesRequest(name=CLUSTER_VOLUME)
        (volume,) = (await volumes_pb2_grpc.VolumesStub(manager).ListManagedVolumes(request)).volumes
        pool = {"volume_id": volume.id, "epoch": volume.cluster.epoch}
        job_volume = {"name": volume.name, "copy_id": volume.cluster.copy_id, "pool": pool}
        job = volume_jobs_pb2.VolumeJob(volumes=[job_volume], peer_node_id=VISITOR)
        snapshots = volume_jobs_pb2.SnapshotRequest(job=job, kind=volume_jobs_pb2.SnapshotRequest.CURRENT)
        offer = await volume_jobs_pb2_grpc.VolumeDataStub(runtime).OfferSnapshots(snapshots)
        self.snapshot = {"volume": job_volume, "uuid": offer.volumes[volume.id].uuid}
        self.standby_id = volume.cluster.standby_node_id

    async def _issue_certificates(self, cluster: Any) -> None:
        root = read_certificates(self.paths.certificates).root
        key, csr = make_csr()
        request = ca_pb2.IssueNodeCertificateRequest(
            token=cluster.root_ca.join_tokens.worker,
            csr_pem=csr,
            availability=types_pb2.Availability.DRAIN,
            description=types_pb2.NodeDescription(hostname=VISITOR),
            client_time=time.time(),
        )
        async with open_channel(f"{self.addresses[HOST]}:{BOOTSTRAP_PORT}", pinned_root_credentials(root)) as channel:
            issued = await ca_pb2_grpc.BootstrapStub(channel).IssueNodeCertificate(request)
        self.visitor_id = issued.node_id
        ca = ClusterCA(cluster.id, now=time.time())
        ca.root = cluster.root_ca
        pems = {"visitor": issued.certificate_pem, "manager": ca.sign(csr, self.node_id, Role.MANAGER)}
        if self.standby_id:
            pems["standby"] = ca.sign(csr, self.standby_id)
        self.certificates = {name: Certificates(root, pem.encode(), key.encode()) for name, pem in pems.items()}
        ticket = sign_ticket(cluster.root_ca, self.image_digest, self.visitor_id, now=time.time())
        self.ticket = {descriptor.name: value for descriptor, value in ticket.ListFields()}

    async def tear_down(self) -> None:
        async with open_unix_channel(self.paths.manager_socket) as manager:
            request = control_pb2.RemoveNodeRequest(id=self.visitor_id, force=True)
            await control_pb2_grpc.ControlStub(manager).RemoveNode(request)
        async with open_unix_channel(self.paths.runtime_socket) as runtime:
            await runtime_pb2_grpc.RuntimeStub(runtime).RemoveKeptFiles(runtime_pb2.KeptFilesRequest(**self.kept_files))
            await _run_job(runtime, volume_jobs_pb2.VolumeJob.UNSEAL)


async def _run_job(runtime: grpc.aio.Channel, action: Any) -> None:
    volume = volume_jobs_pb2.JobVolume(name=NAME, copy_id=OPERATION)
    job = volume_jobs_pb2.VolumeJob(action=action, operation_id=OPERATION, volumes=[volume])
    await volume_jobs_pb2_grpc.VolumeDataStub(runtime).RunVolumeJob(job)


@cache
def half_an_archive() -> bytes:
    """Return the first `UPLOAD_BYTES` of a tar archive."""
    entry = tarfile.TarInfo("blobs/sha256/" + "0" * 64)
    entry.size = 2 * UPLOAD_BYTES
    return entry.tobuf() + os.urandom(UPLOAD_BYTES)


def archive_of(name: str, content: bytes) -> bytes:
    buffer, entry = io.BytesIO(), tarfile.TarInfo(name)
    entry.size = len(content)
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


async def settle() -> None:
    """Give a daemon time to start or refuse a call that sends nothing at first."""
    await asyncio.sleep(0.2)
