"""BuildKit's Control and LLBBridge services, for one connection to `POST /grpc`. Other methods are Unimplemented.

Control/Solve starts a job and stays open. LLBBridge/Solve then names the Dockerfile, and the whole build runs within
that call. LLBBridge/Return ends the job.
"""

import os
import secrets
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from functools import partial
from typing import Any, Final

import grpc

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.log import get_logger
from pyswarm.engine.buildkit import grpc_bridge
from pyswarm.engine.buildkit.cache import filter_records, usage_record
from pyswarm.engine.buildkit.handlers import server_stream_handler, tunnel_handler, unary_handler
from pyswarm.engine.buildkit.job import Job
from pyswarm.engine.buildkit.rendezvous import Rendezvous
from pyswarm.engine.buildkit.session import ID_HEADER, KEY_CHARACTERS_MAX, Session
from pyswarm.engine.buildkit.solve_request import definition_of, is_remote_context
from pyswarm.engine.buildkit.solver import SolveFailed, Solver
from pyswarm.engine.concurrency import run_alongside
from pyswarm.engine.node import FOREVER_SECONDS, Node
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as buildkit
from pyswarm.proto.v1 import local_pb2, runtime_pb2
from pyswarm.proto.version import VERSION

log = get_logger(__name__)

_MAX_FINISHED_JOBS: Final = 64
"""How many finished jobs are retained, for a client that requests their status only after they have ended."""
_FRONTEND_API_CAPS: Final = (
    "solve.base", "return", "returnmap", "proto.refarray", "reference.output", "importcaches", "frontend.inputs",
    "gateway.solve.evaluate", "gateway.evaluate", "statfile",
)  # fmt: skip
_LLB_CAPS: Final = (
    "source.image", "platform", "constraints", "exporter.multiple", "meta.description", "source.http", "source.git",
    "source.git.fullurl", "source.git.keepgitdir", "source.git.httpauth", "source.git.knownsshhosts",
    "source.git.mountsshsock", "source.git.subdir", "source.git.checksum", "file.base",
)  # fmt: skip
_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "i686": "386"}
_BUILDKIT_VERSION: Final = buildkit.BuildkitVersion(package="pyswarm", version=VERSION)


async def serve_session(node: Node, headers: Mapping[str, str], pipe: grpc_bridge.Pipe) -> None:
    """Register the session named in `headers` for builds, until its connection ends. Raises SwarmError."""
    name = headers.get(ID_HEADER, "")
    key = headers.get("x-docker-expose-session-sharedkey") or name
    async with grpc_bridge.open_bridged_channel(node.paths.run) as (channel, local_socket):
        with node.buildkit.sessions.registered(name, Session(channel, key[-KEY_CHARACTERS_MAX:])):
            await grpc_bridge.splice(pipe, local_socket)


class Control:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._jobs: Rendezvous[Job] = Rendezvous("build")
        self._finished_refs: list[str] = []
        self._temporary_images: list[str] = []

    async def aclose(self) -> None:
        for name in self._temporary_images:
            try:
                await self._node.runtime.RemoveImage(runtime_pb2.RemoveImageRequest(reference=name))
            except SwarmError as error:
                log.debug("failed to remove a temporary build context image", name=name, reason=error.message)

    def handlers(self) -> list[Any]:
        control = {
            "Solve": unary_handler(self._solve, buildkit.SolveRequest),
            "Status": server_stream_handler(self._status, buildkit.StatusRequest),
            # Bake opens a session for a directory that several targets share.
            "Session": tunnel_handler(partial(serve_session, self._node)),
            "ListWorkers": unary_handler(self._list_workers, buildkit.Empty),
            "Info": unary_handler(self._info, buildkit.Empty),
            "DiskUsage": unary_handler(self._disk_usage, buildkit.DiskUsageRequest),
            "Prune": server_stream_handler(self._prune, buildkit.PruneRequest),
        }
        bridge = {
            "Ping": unary_handler(self._ping, buildkit.Empty),
            "Solve": unary_handler(self._bridge_solve, buildkit.GatewaySolveRequest),
            "Evaluate": unary_handler(self._evaluate, buildkit.Empty),
            "StatFile": unary_handler(self._stat_file, buildkit.Empty),
            "Return": unary_handler(self._return, buildkit.ReturnRequest),
        }
        return [
            grpc.method_handlers_generic_handler("moby.buildkit.v1.Control", control),
            grpc.method_handlers_generic_handler("moby.buildkit.v1.frontend.LLBBridge", bridge),
        ]

    # -- builds

    async def _solve(self, request: buildkit.SolveRequest, _: str) -> buildkit.SolveResponse:
        job = Job(request)
        self._jobs.offer(request.Ref, job)
        try:
            if request.Frontend or request.Definition.def_:
                frontend_request = buildkit.GatewaySolveRequest(
                    Frontend=request.Frontend, FrontendOpt=request.FrontendAttrs, FrontendInputs=request.FrontendInputs
                )
                job.result = await self._run_build(job, request, frontend_request)
            else:
                await job.ended.wait()
        finally:
            job.end()
            self._finished_refs.append(request.Ref)
            if len(self._finished_refs) > _MAX_FINISHED_JOBS:
                del self._jobs.entries[self._finished_refs.pop(0)]
        if job.failure is not None:
            raise SolveFailed(buildkit.Status.FromString(job.failure))
        result = job.result
        # Use the image id for both digests, as Docker does without the containerd store, so that `docker run` accepts
        # either.
        exporter_response = {"containerimage.digest": result.image_id, "containerimage.config.digest": result.image_id}
        exporter_response["image.name"] = ",".join(result.names)
        return buildkit.SolveResponse(ExporterResponse={k: v for k, v in exporter_response.items() if v})

    async def _run_build(
        self, job: Job, solve_request: buildkit.SolveRequest, frontend_request: buildkit.GatewaySolveRequest
    ) -> pb.BuildResult:
        result = pb.BuildResult()

        async def solve() -> None:
            result.CopyFrom(await Solver(self._node, solve_request, job.publish).run(frontend_request))

        await run_alongside(solve(), job.raise_when_ended)
        return result

    async def _bridge_solve(
        self, frontend_request: buildkit.GatewaySolveRequest, build: str
    ) -> buildkit.GatewaySolveResponse:
        job = await self._jobs.find(build)
        has_output = job.request.Exporters or job.request.ExporterDeprecated
        if not has_output and is_remote_context(frontend_request.Definition):
            return buildkit.GatewaySolveResponse(
                result=buildkit.Result(ref=buildkit.Ref(id=build, def_=frontend_request.Definition))
            )
        if has_output:
            result = job.result = await self._run_build(job, job.request, frontend_request)
        else:
            # Bake requests no output for a target that only serves as the build context of other targets. Pass it to
            # them as a temporary image, which is removed when this connection closes.
            self._temporary_images.append(f"pyswarm-context:{secrets.token_hex(6)}")
            solve_request = buildkit.SolveRequest(
                Exporters=[buildkit.Exporter(Type="moby", Attrs={"name": self._temporary_images[-1]})]
            )
            solve_request.MergeFrom(job.request)
            result = await self._run_build(job, solve_request, frontend_request)
        return buildkit.GatewaySolveResponse(
            result=buildkit.Result(ref=buildkit.Ref(id=build, def_=definition_of(result.image_id)))
        )

    async def _evaluate(self, *_: object) -> buildkit.Empty:
        """Nothing to do: a result is only returned after it is built."""
        return buildkit.Empty()

    async def _stat_file(self, *_: object) -> buildkit.Empty:
        """Buildx checks a repository for a policy file before building it. The build warns that none is applied."""
        raise NotFound("not found: clients cannot read the files of a build context", remedy="")

    async def _return(self, request: buildkit.ReturnRequest, build: str) -> buildkit.Empty:
        job = await self._jobs.find(build)
        job.failure = request.error if request.HasField("error") else None
        job.end()
        return buildkit.Empty()

    async def _status(self, request: buildkit.StatusRequest) -> AsyncGenerator[buildkit.StatusResponse, None]:
        async with aclosing((await self._jobs.find(request.Ref)).follow()) as updates:
            async for progress in updates:
                yield progress

    # -- the builder and its cache

    async def _ping(self, *_: object) -> buildkit.PongResponse:
        return buildkit.PongResponse(
            FrontendAPICaps=[buildkit.APICap(ID=cap, Enabled=True) for cap in _FRONTEND_API_CAPS],
            LLBCaps=[buildkit.APICap(ID=cap, Enabled=True) for cap in _LLB_CAPS],
        )

    async def _info(self, *_: object) -> buildkit.InfoResponse:
        return buildkit.InfoResponse(buildkitVersion=_BUILDKIT_VERSION)

    async def _list_workers(self, *_: object) -> buildkit.ListWorkersResponse:
        """Without a snapshotter label, buildx expects images in the daemon's store, and pushes them itself."""
        machine = os.uname()
        platform = buildkit.Platform(OS="linux", Architecture=_ARCHITECTURES.get(machine.machine, machine.machine))
        worker = buildkit.WorkerRecord(ID="pyswarm", platforms=[platform], BuildkitVersion=_BUILDKIT_VERSION)
        if gateway := await host_gateway(self._node):
            worker.Labels["org.mobyproject.buildkit.worker.moby.host-gateway-ip"] = gateway
        return buildkit.ListWorkersResponse(record=[worker])

    async def _records(self, filters: Any) -> list[pb.BuildCacheRecord]:
        cache = await self._node.builder.ListBuildCache(pb.ListBuildCacheRequest(), timeout=FOREVER_SECONDS)
        return filter_records(cache.records, filters)

    async def _disk_usage(self, request: buildkit.DiskUsageRequest, _: str) -> buildkit.DiskUsageResponse:
        latest = SYSTEM_CLOCK.now() - request.ageLimit / 1e9
        records = await self._records(request.filter)
        return buildkit.DiskUsageResponse(
            record=[usage_record(r) for r in records if not request.ageLimit or r.used_at <= latest]
        )

    async def _prune(self, request: buildkit.PruneRequest) -> AsyncGenerator[buildkit.UsageRecord, None]:
        if request.minFreeSpace:
            raise InvalidArgument("--min-free-space is not supported", remedy="Use --reserved-space.")
        keep_bytes = max(0, request.reservedSpace, request.maxUsedSpace)
        prune_request = pb.PruneBuildCacheRequest(
            all=request.all, unused_seconds=max(0, request.keepDuration) / 1e9, keep_bytes=keep_bytes
        )
        if any(request.filter):
            prune_request.ids.extend(record.id for record in await self._records(request.filter))
            if not prune_request.ids:
                return
        for record in (await self._node.builder.PruneBuildCache(prune_request, timeout=FOREVER_SECONDS)).records:
            yield usage_record(record)


async def host_gateway(node: Node) -> str:
    """Return the address for `--add-host NAME:host-gateway`, or "" if the worker does not provide it."""
    try:
        response = await node.local_networks.ListLocalNetworks(local_pb2.ListLocalNetworksRequest(networks=["bridge"]))
    except SwarmError as error:
        log.info("failed to get the gateway of the bridge network", reason=error.message)
        return ""
    return next((subnet.gateway for network in response.networks for subnet in network.subnets), "")
