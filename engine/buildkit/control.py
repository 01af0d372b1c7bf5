"""BuildKit's Control and LLBBridge services, for one connection to `POST /grpc`. Other methods are Unimplemented.

Control/Solve starts a job and stays open. LLBBridge/Solve then names the Dockerfile, and the whole build runs within
that call. LLBBridge/Return ends the job.
"""

import os
import secrets
from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from typing import Any, Final

import grpc

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.log import get_logger
from pyswarm.engine.buildkit.cache import filter_records, record_of
from pyswarm.engine.buildkit.handlers import server_stream_handler, tunnel_handler, unary_handler
from pyswarm.engine.buildkit.job import Job
from pyswarm.engine.buildkit.rendezvous import Rendezvous
from pyswarm.engine.buildkit.session import serve_session
from pyswarm.engine.buildkit.solve_request import definition_of, is_remote_context
from pyswarm.engine.buildkit.solver import SolveFailed, Solver
from pyswarm.engine.concurrency import run_alongside
from pyswarm.engine.node import FOREVER_SECONDS, Node
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import buildkit_pb2 as kit
from pyswarm.proto.v1 import local_pb2, runtime_pb2
from pyswarm.proto.version import VERSION

log = get_logger(__name__)

_ENDED_MAX: Final = 64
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
_BUILDKIT_VERSION: Final = kit.Release(package="pyswarm", version=VERSION)


class Control:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._jobs: Rendezvous[Job] = Rendezvous("build")
        self._ended: list[str] = []
        self._temporary_images: list[str] = []

    async def aclose(self) -> None:
        for name in self._temporary_images:
            try:
                await self._node.runtime.RemoveImage(runtime_pb2.RemoveImageRequest(reference=name))
            except SwarmError as error:
                log.debug("failed to remove a temporary build context image", name=name, reason=error.message)

    def handlers(self) -> list[Any]:
        control = {
            "Solve": unary_handler(self._order, kit.Order),
            "Status": server_stream_handler(self._status, kit.Named),
            # Bake opens a session for a directory that several targets share.
            "Session": tunnel_handler(partial(serve_session, self._node)),
            "ListWorkers": unary_handler(self._list_workers, kit.Nothing),
            "Info": unary_handler(self._info, kit.Nothing),
            "DiskUsage": unary_handler(self._disk_usage, kit.UsageQuestion),
            "Prune": server_stream_handler(self._prune, kit.Pruning),
        }
        bridge = {
            "Ping": unary_handler(self._ping, kit.Nothing),
            "Solve": unary_handler(self._bridge_solve, kit.Wish),
            "Evaluate": unary_handler(self._evaluate, kit.Nothing),
            "StatFile": unary_handler(self._stat_file, kit.Nothing),
            "Return": unary_handler(self._return, kit.Farewell),
        }
        return [
            grpc.method_handlers_generic_handler("moby.buildkit.v1.Control", control),
            grpc.method_handlers_generic_handler("moby.buildkit.v1.frontend.LLBBridge", bridge),
        ]

    # -- builds

    async def _order(self, order: kit.Order, _: str) -> kit.Outcome:
        job = Job(order)
        self._jobs.offer(order.build, job)
        try:
            if order.frontend or order.graph.operations:
                frontend_request = kit.Wish(frontend=order.frontend, options=order.options, inputs=order.inputs)
                job.result = await self._run_build(job, order, frontend_request)
            else:
                await job.is_over.wait()
        finally:
            job.end()
            self._ended.append(order.build)
            if len(self._ended) > _ENDED_MAX:
                del self._jobs.entries[self._ended.pop(0)]
        if job.failure is not None:
            raise SolveFailed(kit.Failure.FromString(job.failure))
        result = job.result
        # Use the image id for both, as Docker does without the containerd store: `docker run` accepts it.
        exporter_response = {"containerimage.digest": result.image_id, "containerimage.config.digest": result.image_id}
        return kit.Outcome(
            facts={k: v for k, v in (exporter_response | {"image.name": ",".join(result.names)}).items() if v}
        )

    async def _run_build(self, job: Job, solve_request: kit.Order, frontend_request: kit.Wish) -> pb.BuildResult:
        result = pb.BuildResult()

        async def solve() -> None:
            result.CopyFrom(await Solver(self._node, solve_request, job.publish).run(frontend_request))

        await run_alongside(solve(), job.fail_when_over)
        return result

    async def _bridge_solve(self, frontend_request: kit.Wish, build: str) -> kit.Granted:
        job = await self._jobs.find(build)
        has_output = job.request.exporters or job.request.lone_exporter
        if not has_output and is_remote_context(frontend_request.graph):
            return kit.Granted(result=kit.Result(handle=kit.Handle(id=build, graph=frontend_request.graph)))
        if has_output:
            result = job.result = await self._run_build(job, job.request, frontend_request)
        else:
            # Bake requests no output for a target that is only a context of other targets. They get it as an image,
            # which exists for as long as this connection.
            self._temporary_images.append(f"pyswarm-context:{secrets.token_hex(6)}")
            solve_request = kit.Order(exporters=[kit.Choice(kind="moby", options={"name": self._temporary_images[-1]})])
            solve_request.MergeFrom(job.request)
            result = await self._run_build(job, solve_request, frontend_request)
        return kit.Granted(result=kit.Result(handle=kit.Handle(id=build, graph=definition_of(result.image_id))))

    async def _evaluate(self, *_: object) -> kit.Nothing:
        """Nothing to do: a result is only returned after it is built."""
        return kit.Nothing()

    async def _stat_file(self, *_: object) -> kit.Nothing:
        """Buildx checks a repository for a policy file before building it. The build reports that no policy
        is applied.
        """
        raise NotFound("not found: the files of a context are not shown to clients", remedy="")

    async def _return(self, request: kit.Farewell, build: str) -> kit.Nothing:
        job = await self._jobs.find(build)
        job.failure = request.failure if request.HasField("failure") else None
        job.end()
        return kit.Nothing()

    async def _status(self, named: kit.Named) -> AsyncGenerator[kit.Progress, None]:
        async with aclosing((await self._jobs.find(named.name)).follow()) as updates:
            async for progress in updates:
                yield progress

    # -- the builder and its cache

    async def _ping(self, *_: object) -> kit.Abilities:
        return kit.Abilities(
            of_gateway=[kit.Ability(id=each, is_enabled=True) for each in _FRONTEND_API_CAPS],
            of_graphs=[kit.Ability(id=each, is_enabled=True) for each in _LLB_CAPS],
        )

    async def _info(self, *_: object) -> kit.About:
        return kit.About(release=_BUILDKIT_VERSION)

    async def _list_workers(self, *_: object) -> kit.Workers:
        """Without a snapshotter label, buildx expects images in the engine's store, and pushes them itself."""
        machine = os.uname()
        platform = kit.Platform(os="linux", architecture=_ARCHITECTURES.get(machine.machine, machine.machine))
        worker = kit.Worker(id="pyswarm", platforms=[platform], release=_BUILDKIT_VERSION)
        if gateway := await host_gateway(self._node):
            worker.labels["org.mobyproject.buildkit.worker.moby.host-gateway-ip"] = gateway
        return kit.Workers(workers=[worker])

    async def _records(self, filters: Any) -> list[pb.BuildCacheRecord]:
        cache = await self._node.builder.ListBuildCache(pb.ListBuildCacheRequest(), timeout=FOREVER_SECONDS)
        return filter_records(cache.records, filters)

    async def _disk_usage(self, request: kit.UsageQuestion, _: str) -> kit.Records:
        latest = SYSTEM_CLOCK.now() - request.unused_ns / 1e9
        records = await self._records(request.filters)
        return kit.Records(records=[record_of(r) for r in records if not request.unused_ns or r.used_at <= latest])

    async def _prune(self, request: kit.Pruning) -> AsyncGenerator[kit.Record, None]:
        if request.free_bytes:
            raise InvalidArgument("--min-free-space is not supported", remedy="Use --reserved-space.")
        keep_bytes = max(0, request.reserved_bytes, request.most_bytes)
        wanted = pb.PruneBuildCacheRequest(
            all=request.all, unused_seconds=max(0, request.unused_ns) / 1e9, keep_bytes=keep_bytes
        )
        if any(request.filters):
            wanted.ids.extend(record.id for record in await self._records(request.filters))
            if not wanted.ids:
                return
        for record in (await self._node.builder.PruneBuildCache(wanted, timeout=FOREVER_SECONDS)).records:
            yield record_of(record)


async def host_gateway(node: Node) -> str:
    """Return the address for `--add-host NAME:host-gateway`, or "" if the worker does not provide it."""
    try:
        response = await node.local_networks.ListLocalNetworks(local_pb2.ListLocalNetworksRequest(networks=["bridge"]))
    except SwarmError as error:
        log.info("failed to get the gateway of the bridge network", reason=error.message)
        return ""
    return next((subnet.gateway for network in response.networks for subnet in network.subnets), "")
