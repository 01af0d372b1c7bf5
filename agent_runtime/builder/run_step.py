"""Run a RUN step as an ordinary container. Once all its processes exit, its upper directory becomes the layer."""

import asyncio
import os
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path

from pyswarm.agent_runtime.builder import relayed
from pyswarm.agent_runtime.builder.environment import BuildEnvironment
from pyswarm.agent_runtime.builder.files.selection import digest_of, select_mounted
from pyswarm.agent_runtime.builder.files.trees import Tree, opened
from pyswarm.agent_runtime.builder.markers import BUILD_LABEL
from pyswarm.agent_runtime.builder.mount_points import mount_points
from pyswarm.agent_runtime.builder.plan.arguments import proxies
from pyswarm.agent_runtime.builder.plan.steps import Run
from pyswarm.agent_runtime.builder.run_mounts import RunMounts
from pyswarm.agent_runtime.builder.session import StepFailed, StepProgress
from pyswarm.agent_runtime.container.prepare import BuildStepExtras
from pyswarm.agent_runtime.image.layer_holds import Stack
from pyswarm.common.node.offline import offline_reason
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.spec import HOST_GATEWAY
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2, types_pb2

_STEP_LOG = types_pb2.LogDriver(name="json-file", options={"max-size": "50m", "max-file": "2"})
"""Explicit limits, so that the node's `log-opts` cannot rotate output away before the client has read it."""

_MAX_COMMAND_LENGTH = 300
_START_REMEDY = (
    "Check that its program and its USER exist in the stage. A mount inside a read-only mount needs an existing "
    "mount point."
)


async def binds_of(step: Run, build: BuildEnvironment) -> list[tuple[Tree, str]]:
    """Return the tree and path behind each bind mount, and behind each cache mount's initial contents."""
    return [(await build.tree(entry.origin), entry.mount.source) for entry in step.mounts if entry.origin is not None]


def bind_digests(binds: Sequence[tuple[Tree, str]], scratch: Path) -> list[str]:
    """Return a digest for each bind mount. Blocking."""
    digests = []
    for tree, path in binds:
        with opened(tree, scratch) as root:
            digests.append(digest_of([select_mounted(root, path)], caches_digests=tree.caches_digests))
    return digests


class Runner:
    """Runs the RUN steps of one build: as many at once as there are CPUs, all on one network.

    A relayed build runs one at a time (see `relayed.py`).
    """

    def __init__(self, build: BuildEnvironment) -> None:
        self._build = build
        self._slots = asyncio.Semaphore(1 if build.request.is_relayed else max(2, len(os.sched_getaffinity(0))))
        self._network_lock = asyncio.Lock()
        self._build_network: pb.BuildNetwork | None = None

    async def run(self, step: Run, parent: Stack, progress: StepProgress, upper: Path) -> list[str]:
        """Run the step, move its output to `upper`, and return its mount points. Raises SwarmError, OSError."""
        name, parts = f"build-{os.urandom(12).hex()}", self._build.parts
        async with AsyncExitStack() as cleanup:
            run_mounts = RunMounts(self._build, cleanup)
            await run_mounts.prepare(step)
            config = self._config(name, step, run_mounts, await self._network(step))
            await cleanup.enter_async_context(self._slots)
            cleanup.enter_context(self._build.image_writer.temporary_image(name, parent))
            parts.preparer.build_step_extras[name] = BuildStepExtras(
                tuple(run_mounts.hidden_env),
                run_mounts.trees,
                relayed.IO_WEIGHT if self._build.request.is_relayed else 0,
            )
            cleanup.callback(parts.preparer.build_step_extras.pop, name)
            cleanup.push_async_callback(self._remove, name)
            await parts.containers.create(name, config)
            if exit_code := await self._run_container(name, progress):
                raise _failed(
                    step, exit_code, self._remedy(oom_killed=parts.inventory.record(name).to_message().oom_killed)
                )
            # Wait until its last process is gone: a layer must never be written to.
            await parts.inventory.entry(name).cleaned.wait()
            (parts.state.path(name) / "upper").rename(upper)
            return mount_points(parts.state.path(name))

    async def _run_container(self, name: str, progress: StepProgress) -> int:
        parts = self._build.parts
        with closing(parts.inventory.entry(name).listen()) as listener:
            try:
                await parts.containers.start(name)
            except FailedPrecondition as error:
                raise FailedPrecondition(error.message, remedy=_START_REMEDY) from error
            await progress.report(kind=pb.BuildProgress.OUTPUT, container=name)
            while output := await listener.next():
                await progress.report(kind=pb.BuildProgress.OUTPUT, data=output[1], is_stderr=output[0] == "stderr")
        return (await parts.containers.wait(name)).exit_code

    def _remedy(self, *, oom_killed: bool) -> str:
        request = self._build.request
        if oom_killed and request.is_relayed:
            return relayed.out_of_memory_remedy(request.limits.memory_bytes, self._build.relayed_memory_bytes)
        if oom_killed:
            return "It was killed by the OOM killer."
        return f"See its output above. {offline_reason(os.environ)}".rstrip()

    async def _remove(self, name: str) -> None:
        with suppress(NotFound):  # it could not be created
            await self._build.parts.containers.remove(name, force=True, erase_later=True)

    async def _network(self, step: Run) -> pb.BuildNetwork:
        if step.network:
            return pb.BuildNetwork(network_namespace=HOST if step.network == "host" else "")
        async with self._network_lock:
            if self._build_network is None:
                self._build_network = (await self._build.session.request(network=True)).network
            return self._build_network

    def _config(
        self, name: str, step: Run, run_mounts: RunMounts, network: pb.BuildNetwork
    ) -> runtime_pb2.ContainerConfig:
        request = self._build.request
        node_proxies = proxies(os.environ) if self._build.parts.config.builds_use_proxy else ()
        return runtime_pb2.ContainerConfig(
            image=name,
            entrypoint=step.words,
            # A name without a value unsets the variable: BuildKit does not set HOSTNAME.
            env=("HOSTNAME", *node_proxies, *self._build.plan.proxies, *run_mounts.env, *step.env),
            dir=step.directory,
            user=step.user,
            hostname=step.hostname,
            labels={BUILD_LABEL: ""},
            mounts=run_mounts.mounts,
            new_privileges=True,
            user_namespace=f"build:{request.scope}" if request.user_namespace else "",
            limits=request.limits,
            tuning=request.tuning if request.HasField("tuning") else None,
            ulimits=request.ulimits,
            oom_score_adj=relayed.OOM_SCORE_ADJ if request.is_relayed else 0,
            # A log file loses no output even if the client is slow, but it is stored on disk, so it is not used for
            # steps that could print a secret.
            log_driver=types_pb2.LogDriver(name="none") if run_mounts.has_secrets else _STEP_LOG,
            network_namespace=network.network_namespace,
            dns_servers=network.dns_servers,
            machines_resolver=network.machines_resolver,
            extra_hosts=(*_hosts(request.extra_hosts, network), *network.extra_hosts),
        )


def _hosts(extra_hosts: Sequence[str], network: pb.BuildNetwork) -> list[str]:
    """Resolve extra hosts. `host-gateway` entries are dropped if the step cannot reach its node."""
    node = "127.0.0.1" if network.network_namespace == HOST else network.machines_resolver
    entries = (host.partition(":") for host in extra_hosts)
    hosts = [(name, node if address == HOST_GATEWAY else address) for name, _, address in entries]
    return [f"{name}:{address}" for name, address in hosts if address]


def _failed(step: Run, exit_code: int, remedy: str) -> StepFailed:
    command = " ".join(step.words).replace("\n", "\\n")
    command = command if len(command) <= _MAX_COMMAND_LENGTH else f"{command[:_MAX_COMMAND_LENGTH]}…"
    error = StepFailed(
        f'process "{command}" did not complete successfully: exit code: {exit_code}',
        remedy=remedy,
    )
    error.exit_code, error.command = exit_code, command
    return error
