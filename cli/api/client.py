"""The asyncio client for Python programs. `blocking.py` offers the same methods without asyncio.

`Client` adds to `ControlClient` the operations that take several calls. They run the commands' own code, so they make
the same checks and print the same warnings on standard error. They print nothing on standard output.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.api.arguments import FilePath, require_booleans, require_strings, string_mapping
from pyswarm.cli.api.execution import ExecResult, execute
from pyswarm.cli.api.projects import ProjectSource, load, removes_orphans, up_without_questions
from pyswarm.cli.api.remedies import DEPLOY_FLAGS, PROMOTE_FLAGS, naming_arguments
from pyswarm.cli.api.resources import ResourceClient
from pyswarm.cli.client import control, event_following
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.client.relay import RelayClient
from pyswarm.cli.commands.services.logs import find_log_sources, read_logs
from pyswarm.cli.flags.service_spec import new_spec
from pyswarm.cli.library.progress import NO_PROGRESS
from pyswarm.cli.library.projects.building.builds import ImageBuild
from pyswarm.cli.library.projects.images import build_images, find_images
from pyswarm.cli.library.projects.summary import Summary
from pyswarm.cli.library.services.changes import plan_scale
from pyswarm.cli.library.services.image_pinning import pin_images
from pyswarm.cli.library.stacks.deploy import submit_stack
from pyswarm.cli.library.stacks.inputs import Inputs
from pyswarm.cli.library.stacks.request import read_request
from pyswarm.cli.library.up.plan import UpOptions
from pyswarm.cli.library.up.result import UpResult
from pyswarm.cli.library.waits.releases import routed_services, wait_for_success
from pyswarm.cli.library.waits.routes import report_routes, wait_until_served
from pyswarm.cli.library.waits.services import prepare_goal, wait_for_goals
from pyswarm.cli.records import ServiceRow, StackChange, StackResult
from pyswarm.cli.settings import Settings, select_settings
from pyswarm.common.clients.image_pinning import ALWAYS
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.timeouts import wait_shielded
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.printable import escape_text
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.common.rules.releases import StackHistory
from pyswarm.common.rules.tasks.log_deduplication import split_into_lines
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, OutcomeUnknown, SwarmError, Unavailable
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import RestartCondition
from pyswarm.proto.v1.control_pb2 import ClusterEvent
from pyswarm.proto.v1.logs_pb2 import LogMessage, LogOptions
from pyswarm.proto.v1.runtime_pb2 import ExecConfig

_FAILED_JOB_LINES: Final = 20
_ROUTE_WAIT_SECONDS: Final = 60.0


@asynccontextmanager
async def connect(context: str | None = None) -> AsyncIterator["Client"]:
    """Yield a client of the context's cluster, by default of the cluster that the `pyswarm` command would use."""
    async with open_client(settings_for(context)) as client:
        yield client


def settings_for(context: str | None) -> Settings:
    if context == "":  # an unset variable must not select another cluster
        raise InvalidArgument("the context name must not be empty", remedy="Omit it to use the current context.")
    return select_settings(root=os.environ.get("PYSWARM_ROOT") or "/", host="", context=context or "")


@asynccontextmanager
async def open_client(settings: Settings) -> AsyncIterator["Client"]:
    async with control.connect(settings) as client:
        channel = _ClosableChannel(client.channel)
        try:
            yield Client(channel, settings)
        finally:
            channel.is_closed = True


class _ClosableChannel:
    """Refuses calls after the client's block. The closed channel's own errors do not name the mistake."""

    def __init__(self, channel: Any) -> None:
        self._channel = channel
        self.is_closed = False

    def __getattr__(self, name: str) -> Any:
        _require_open(self)
        return getattr(self._channel, name)


def _require_open(channel: Any) -> None:
    if isinstance(channel, _ClosableChannel) and channel.is_closed:
        raise FailedPrecondition(
            "the client is closed", remedy="Use it only inside its `async with pyswarm.connect_async()` block."
        )


class Client(ResourceClient):
    """Made by `connect`. A wait raises FailedPrecondition with the reason if a service does not converge."""

    def __init__(self, channel: Any, settings: Settings) -> None:
        super().__init__(channel)
        self._settings = settings

    async def up(
        self,
        project: ProjectSource = ".",
        *,
        name: str = "",
        services: Sequence[str] = (),
        profiles: Sequence[str] = (),
        env_files: Sequence[FilePath] = (),
        build: bool = False,
        remove_orphans: bool | None = None,
        upload_data: bool | None = None,
        prefer_local: bool | None = None,
        discard_writes: bool = False,
        overwrite_hand_changes: bool = False,
        wait: bool = True,
        timeout: float | None = None,
    ) -> UpResult:
        """Build and deploy a Compose project, as `pyswarm up` does. `project` is a folder, a file, or a dict.

        Raises FailedPrecondition if a service fails, and wherever the command would ask a question.
        """
        _require_open(self.channel)  # `up` opens its own connection
        require_booleans(
            remove_orphans=remove_orphans,
            upload_data=upload_data,
            prefer_local=prefer_local,
            discard_writes=discard_writes,
            overwrite_hand_changes=overwrite_hand_changes,
        )
        if timeout is not None and not timeout > 0:
            raise InvalidArgument(f"the timeout must be positive, not {timeout}", remedy="Omit it for no limit.")
        loaded = load(project, name=name, services=services, profiles=profiles, env_files=env_files)
        options = UpOptions(
            services=services,
            build=build,
            remove_orphans=removes_orphans(loaded, remove_orphans),
            upload_data=upload_data,
            accepts_moves=upload_data is False,
            prefers_local=prefer_local,
            discard_writes=discard_writes,
            reverts_hand_changes=overwrite_hand_changes,
            wait=wait,
            wait_seconds=timeout or 0.0,
        )
        return await up_without_questions(self._settings, loaded, options)

    async def plan(
        self,
        project: ProjectSource = ".",
        *,
        name: str = "",
        services: Sequence[str] = (),
        profiles: Sequence[str] = (),
        env_files: Sequence[FilePath] = (),
        remove_orphans: bool | None = None,
    ) -> Summary:
        """Return what `up` would do, and change nothing."""
        _require_open(self.channel)
        loaded = load(project, name=name, services=services, profiles=profiles, env_files=env_files)
        options = UpOptions(services=services, remove_orphans=removes_orphans(loaded, remove_orphans), dry_run=True)
        return (await up_without_questions(self._settings, loaded, options)).summary

    async def build(
        self,
        path: FilePath,
        tag: str,
        *,
        dockerfile: str = "",
        args: Mapping[str, str] | None = None,
        target: str = "",
        pull: bool = False,
        no_cache: bool = False,
    ) -> str:
        """Build the folder's image on a node, store it in the cluster, and return its reference with the digest.

        As with `up`, an image whose files and options are unchanged is not built again.
        """
        build = ImageBuild(
            name=parse_reference(tag).familiar,
            stack="",
            context=Path(path).absolute(),
            dockerfile=dockerfile,
            arguments=string_mapping(args, 'args={"VERSION": "1"}'),
            target=target,
        )
        statuses = await find_images(self, [build], rebuild=pull or no_cache)
        references = await build_images(self._settings, self, statuses, pull=pull, no_cache=no_cache)
        return references[build.name]

    async def deploy(
        self,
        stack: str,
        file: FilePath,
        *more_files: FilePath,
        env_files: Sequence[FilePath] = (),
        prune: bool = False,
        wait: bool = True,
    ) -> list[StackChange]:
        """Deploy Compose files or Kubernetes manifests, as `pyswarm stack deploy` does."""
        require_booleans(prune=prune)
        if isinstance(env_files, str | os.PathLike):
            raise TypeError(f'expected a list, not {type(env_files).__name__}: write env_files=[".env"]')
        inputs = Inputs([os.fspath(path) for path in (file, *more_files)], [os.fspath(path) for path in env_files])
        with naming_arguments(DEPLOY_FLAGS):
            request = read_request(inputs, stack, None)
            result = await submit_stack(self._settings, self, request, prune=prune, resolve=ALWAYS, with_logins=False)
        return await self._changes_of(stack, result, wait=wait)

    async def rollback_stack(self, name: str, *, to: int = 0, wait: bool = False) -> list[StackChange]:
        """Return a stack to an earlier release, as `pyswarm stack rollback` does."""
        require_booleans(wait=wait)
        result = await self.releases.rollback(name, to=to)
        notices.warn_each(result.warnings)
        return await self._changes_of(name, result, wait=wait)

    async def promote(
        self, source: str, target: str, *, release: int = 0, overwrite_hand_changes: bool = False, wait: bool = True
    ) -> list[StackChange]:
        """Deploy the images of one stack's release to another, as `pyswarm stack promote` does."""
        require_booleans(overwrite_hand_changes=overwrite_hand_changes, wait=wait)
        with naming_arguments(PROMOTE_FLAGS):
            result = await self.releases.promote(
                source, target, release=release, reverts_hand_changes=overwrite_hand_changes
            )
        notices.warn_each(result.warnings)
        return await self._changes_of(target, result, wait=wait)

    async def history(self, stack: str) -> StackHistory:
        """Return a stack's releases, its changes by hand and its lock."""
        return await self.releases.history(stack)

    async def _changes_of(self, stack: str, result: StackResult, *, wait: bool) -> list[StackChange]:
        if wait:
            await wait_for_success(self, stack, result, NO_PROGRESS)
            # The command only warns of an unserved route, which a program would not notice.
            if routed := await routed_services(self, stack, result):
                overview = await wait_until_served(self, routed, NO_PROGRESS, timeout_seconds=_ROUTE_WAIT_SECONDS)
                report_routes(overview, NO_PROGRESS)
        return list(result.changes)

    async def services(self, names: Sequence[str] = (), *, stack: str = "", one_offs: bool = False) -> list[ServiceRow]:
        """Return the named services, those of a stack, or by default all."""
        require_strings(names, 'services(["shop_web"]) or services(stack="shop")')
        return await super().services(names, stack=stack, one_offs=one_offs)

    async def scale(self, service: str, replicas: int, *, wait: bool = True) -> None:
        """Set a service's number of replicas, as `pyswarm service scale` does."""
        if not isinstance(replicas, int):
            raise TypeError(f'expected int, not {type(replicas).__name__}: write scale("shop_web", 3)')
        plan = await plan_scale(self, service, replicas)
        notices.warn_each(plan.warnings)
        goal = (await plan.submit(self, will_wait=wait)).goal
        if wait:
            await wait_for_goals(self, [replace(goal, accepts_paused_update=True)], NO_PROGRESS)

    async def wait(self, service: str, *more_services: str) -> None:
        """Wait until the services have converged: all their tasks run, or as jobs have completed."""
        found = [await self.service(name) for name in (service, *more_services)]
        goals = [await prepare_goal(self, each.id, each.spec.name) for each in found]
        await wait_for_goals(self, goals, NO_PROGRESS)

    async def exec(
        self,
        target: str,
        *args: str,
        input: bytes | str | None = None,
        env: Mapping[str, str] | None = None,
        user: str = "",
        workdir: str = "",
        container: str = "",
    ) -> ExecResult:
        """Run a command in a task, or in any task of a service, as `pyswarm service exec` does."""
        require_strings(args, 'exec("shop_web", "ls", "/")')
        env = string_mapping(env, 'env={"PORT": "80"}')
        if not args:
            raise InvalidArgument("exec needs a command", remedy='Write it as in exec("shop_web", "ls", "/").')
        variables = [f"{key}={value}" for key, value in env.items()]
        config = ExecConfig(args=args, env=variables, dir=workdir, user=user, stdin=input is not None)
        data = input.encode() if isinstance(input, str) else input
        return await execute(RelayClient(self.channel, container=container), target, config, data)

    async def service_logs(
        self, name: str, *, follow: bool = False, tail: int | None = None
    ) -> AsyncIterator[LogMessage]:
        """Yield one message for each log line of a service or task, as `pyswarm service logs` does."""
        options = LogOptions(follow=follow, tail=-1 if tail is None else tail, in_pieces=True)
        async for message, _ in read_logs(self, *await find_log_sources(self, name), options):
            for line in split_into_lines(message):
                yield line

    async def follow_events(self, *kinds: str, since: float = 0.0) -> AsyncIterator[ClusterEvent]:
        """Yield events of these kinds (by default all) from the Unix time `since` (by default now), and reconnect."""
        async for event in event_following.follow_events(
            lambda start: self.events(since=start, until=0.0, kinds=kinds),
            since=since,
            now=SYSTEM_CLOCK.now(),
            is_event=lambda event: bool(event.type),
        ):
            if event.type:
                yield event

    async def run_job(
        self,
        image: str,
        *args: str,
        entrypoint: str | None = None,
        env: Mapping[str, str] | None = None,
        networks: Sequence[str] = (),
        secrets: Sequence[str] = (),
        stack: str = "",
    ) -> str:
        """Run one task without retries, and return its output. Raises FailedPrecondition if it fails.

        The job is removed, also on cancellation. After Unavailable it remains, since its result is not known.
        """
        require_strings(args, 'run_job(image, "sleep", "5")')
        env = string_mapping(env, 'env={"PORT": "80"}')
        require_strings(networks, 'networks=["shop_default"]')
        require_strings(secrets, 'secrets=["shop_key"]')
        flags = {
            "mode": "replicated-job",
            "restart_condition": RestartCondition.NONE,
            "entrypoint": entrypoint,
            "env": [f"{key}={value}" for key, value in env.items()],
            "network": networks,
            "secret": secrets,
            "label": [f"{STACK_LABEL}={stack}"] if stack else [],
        }
        name = (f"{stack}_job-" if stack else "job-") + SYSTEM_ENTROPY.new_id()[:6]
        spec = new_spec(name=name, image=image, args=args, flags=flags, environment={})
        (spec,) = await pin_images(self._settings, self, [spec], when=ALWAYS, logins={})
        notices.warn_each(await unmet_needs(self, [spec]))
        job_id = await self._create_job(spec)
        is_kept = False
        try:
            return await self._wait_for_job(Goal(job_id, name))
        except NotFound:
            raise FailedPrecondition(
                f"job {name} was removed before its result was read",
                remedy="Pruning or removing a stack removes its jobs. Check what the job did before you run it again.",
            ) from None
        except Unavailable as error:
            is_kept = True
            error.remedy = f"The job remains. Check `pyswarm service ps {name}` before you run it again."
            raise
        finally:
            if not is_kept:
                await self._remove_job(name)

    async def _create_job(self, spec: ServiceSpec) -> str:
        creation = asyncio.gather(self.create_service(spec))
        try:
            (job,) = await wait_shielded(creation)
        except asyncio.CancelledError:
            # Cancelling the call would not undo the write, and a removal that is sent now could overtake it.
            await asyncio.wait([creation])
            if isinstance(creation.exception(), Unavailable | None):
                await self._remove_job(spec.name)
            raise
        except OutcomeUnknown as error:
            error.remedy = f"The job may be running. Check `pyswarm service ps {spec.name}` before you run it again."
            raise
        return job.id

    async def _remove_job(self, name: str) -> None:
        """A failure is only a warning: it must not replace the job's result, or a cancellation."""
        try:
            with suppress(NotFound):
                try:
                    await self.remove_service(name)
                except OutcomeUnknown:  # the leader was lost, and a removal is safe to repeat
                    await self.remove_service(name)
        except SwarmError as error:
            notices.warn(f"failed to remove job {name}: {error.message}", remedy=f"Run `pyswarm service rm {name}`.")

    async def _wait_for_job(self, goal: Goal) -> str:
        try:
            await wait_for_goals(self, [goal], NO_PROGRESS)
        except FailedPrecondition as error:
            # The error's own remedy is to inspect the job, which is about to be removed.
            output = escape_text(await self._output(goal.service_id, tail=_FAILED_JOB_LINES))
            raise FailedPrecondition(
                f"{error.message}\n{output}".rstrip(), remedy="The job was removed. Fix the cause, and run it again."
            ) from None
        return await self._output(goal.service_id)

    async def _output(self, service_id: str, *, tail: int | None = None) -> str:
        lines = [line.data + b"\n" async for line in self.service_logs(service_id, tail=tail)]
        return b"".join(lines).decode(errors="replace")
