"""The asyncio client for Python programs. `blocking.py` offers the same methods without asyncio.

`Client` adds to `ControlClient` the operations that take several calls. They present `cli/library`, as the commands
do, so they make the same checks. Their warnings go to the module `warnings`. They print nothing.
"""

import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Literal

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.api.arguments import FilePath, naming_arguments, require_booleans, require_strings, string_mapping
from pyswarm.cli.api.backups import BackupClient
from pyswarm.cli.api.connection import ClosableChannel, require_open
from pyswarm.cli.api.execution import ExecResult, execute
from pyswarm.cli.api.on_call import OnCallClient
from pyswarm.cli.api.projects import ProjectSource, down_without_questions, load, removes_orphans, up_without_questions
from pyswarm.cli.api.resources import ResourceClient
from pyswarm.cli.api.stacks import StackClient
from pyswarm.cli.client import control, event_following
from pyswarm.cli.client.relay import RelayClient
from pyswarm.cli.library.logs import LogBatch, LogGap, LogLine, LogQuery, incomplete_error, read_logs
from pyswarm.cli.library.progress import NO_PROGRESS
from pyswarm.cli.library.projects.building.builds import ImageBuild
from pyswarm.cli.library.projects.images import build_images, find_images
from pyswarm.cli.library.projects.summary import Summary
from pyswarm.cli.library.services.changes import plan_rollback, plan_scale
from pyswarm.cli.library.services.job_spec import job_spec
from pyswarm.cli.library.services.jobs import run_job
from pyswarm.cli.library.up.down import DownResult, Removal
from pyswarm.cli.library.up.plan import UpOptions
from pyswarm.cli.library.up.result import UpResult
from pyswarm.cli.library.volumes.kept_warnings import warning_about_kept_files
from pyswarm.cli.library.waits.services import prepare_goal, wait_for_goals
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.settings import Settings, select_settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rules.tasks.log_deduplication import split_into_lines
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1.control_pb2 import ClusterEvent
from pyswarm.proto.v1.logs_pb2 import LogMessage
from pyswarm.proto.v1.runtime_pb2 import ExecConfig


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
        channel = ClosableChannel(client.channel)
        try:
            yield Client(channel, settings)
        finally:
            channel.is_closed = True


class Client(StackClient, BackupClient, OnCallClient, ResourceClient):
    """Made by `connect`. A wait raises FailedPrecondition with the reason if a service does not converge."""

    async def up(
        self,
        project: ProjectSource = ".",
        *more_files: FilePath,
        name: str = "",
        services: Sequence[str] = (),
        profiles: Sequence[str] = (),
        env_files: Sequence[FilePath] = (),
        build: bool = False,
        pull: Literal["always", "missing", "never"] | None = None,
        take_over: bool = False,
        remove_orphans: bool | None = None,
        upload_data: bool | None = None,
        prefer_local: bool | None = None,
        discard_writes: bool = False,
        overwrite_hand_changes: bool = False,
        rehearse: bool = False,
        data_from: str | None = None,
        allow: Sequence[str] = (),
        wait: bool = True,
        timeout: float | None = None,
    ) -> UpResult:
        """Build and deploy a Compose project, as `pyswarm up` does. `project` is a folder, a file, or a dict.

        A file may be followed by `more_files`, which are merged into it as with several `-f`.
        Raises FailedPrecondition if a service fails, and wherever the command would ask a question.
        """
        require_open(self.channel)  # `up` opens its own connection
        require_booleans(
            take_over=take_over,
            remove_orphans=remove_orphans,
            upload_data=upload_data,
            prefer_local=prefer_local,
            discard_writes=discard_writes,
            overwrite_hand_changes=overwrite_hand_changes,
            rehearse=rehearse,
        )
        if pull not in (None, "always", "missing", "never"):
            raise InvalidArgument("invalid value for pull", remedy='Pass "always", "missing" or "never", or omit it.')
        require_strings(allow, 'allow=["outbound"]')
        if data_from == "":  # with an unset variable, the preview would not be isolated
            raise InvalidArgument("data_from must not be empty", remedy="Name a stack, or omit it.")
        if timeout is not None and not timeout > 0:
            raise InvalidArgument(f"the timeout must be positive, not {timeout}", remedy="Omit it for no limit.")
        loaded = load(project, more_files, name=name, services=services, profiles=profiles, env_files=env_files)
        with naming_arguments():
            options = UpOptions(
                services=services,
                rehearse=rehearse,
                data_from=data_from or "",
                allowed=allow,
                build=build,
                pull=pull or "",
                take_over=take_over,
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
        *more_files: FilePath,
        name: str = "",
        services: Sequence[str] = (),
        profiles: Sequence[str] = (),
        env_files: Sequence[FilePath] = (),
        remove_orphans: bool | None = None,
    ) -> Summary:
        """Return what `up` would do, and change nothing."""
        require_open(self.channel)
        loaded = load(project, more_files, name=name, services=services, profiles=profiles, env_files=env_files)
        options = UpOptions(services=services, remove_orphans=removes_orphans(loaded, remove_orphans), dry_run=True)
        return (await up_without_questions(self._settings, loaded, options)).summary

    async def down(
        self,
        project: ProjectSource | None = None,
        *more_files: FilePath,
        name: str | None = None,
        services: Sequence[str] = (),
        profiles: Sequence[str] = (),
        env_files: Sequence[FilePath] = (),
        volumes: bool = False,
        images: bool = False,
        discard_writes: bool = False,
    ) -> DownResult:
        """Remove a project's services and networks, as `pyswarm down` does, and wait until their tasks have ended.

        Its data stays unless `volumes` is set. A `name` without a project selects that whole stack, and reads no file.
        """
        require_booleans(volumes=volumes, images=images, discard_writes=discard_writes)
        require_strings(services, 'services=["web"]')
        if name == "":  # an unset variable must not select the current folder's project
            raise InvalidArgument("the name must not be empty", remedy="Omit it to use the project's own.")
        name = name or ""

        loaded = None
        if project is not None or not name or profiles or env_files:
            source = os.curdir if project is None else project
            loaded = load(source, more_files, name=name, services=services, profiles=profiles, env_files=env_files)

        removal = Removal(
            stack=name if loaded is None else loaded.name,
            project=loaded,
            keys=services,
            is_named=bool(name),
            folders=volumes,
            volumes=volumes,
            images=images,
            discard_writes=discard_writes or volumes,
        )
        return await down_without_questions(self, removal)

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
            with naming_arguments():
                await wait_for_goals(self, [replace(goal, accepts_paused_update=True)], NO_PROGRESS)

    async def rollback_service(self, service: str, *, wait: bool = True) -> None:
        """Return a service to its previous spec, as `pyswarm service rollback` does."""
        plan = await plan_rollback(self, service)
        notices.warn_each(plan.warnings)
        async with warning_about_kept_files(self, [plan.service] if wait else ()):
            submitted = await plan.submit(self, will_wait=wait)
            if wait:
                with naming_arguments():
                    await wait_for_goals(self, [submitted.goal], NO_PROGRESS, routed=submitted.routed)

    async def wait(self, service: str, *more_services: str) -> None:
        """Wait until the services have converged: all their tasks run, or as jobs have completed."""
        found = [await self.service(name) for name in (service, *more_services)]
        goals = [await prepare_goal(self, each.id, each.spec.name) for each in found]
        with naming_arguments():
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
        query = LogQuery(name=name, follow=follow, tail=-1 if tail is None else tail, is_tail_per_task=True)
        async for batch in self._log_batches(query):
            origin = batch.origin
            message = LogMessage(
                task_id=origin.task_id,
                container=origin.container,
                node_id=origin.node_id,
                details=batch.details,
                pieces=batch.chunks,
            )
            for line in split_into_lines(message):
                yield line

    async def search_logs(
        self,
        text: str = "",
        *,
        service: str = "",
        stack: str = "",
        ignore_case: bool = False,
        context: int = 0,
        release: int = 0,
        since: float = 0.0,
        until: float = 0.0,
        tail: int | None = None,
        follow: bool = False,
    ) -> AsyncIterator[LogLine]:
        """Yield the lines of a service or a stack that contain `text`, also from tasks that were removed."""
        query = LogQuery(
            name=service,
            stack=stack,
            text=text,
            ignore_case=ignore_case,
            context=context,
            release=release,
            since=since,
            until=until,
            tail=-1 if tail is None else tail,
            follow=follow,
        )
        async for batch in self._log_batches(query):
            for line in batch.lines():
                yield line

    async def _log_batches(self, query: LogQuery) -> AsyncIterator[LogBatch]:
        failures = []
        async for item in read_logs(self, query):
            if not isinstance(item, LogGap):
                yield item
            elif item.is_failure and not query.follow:
                failures.append(item)
            else:
                notices.warn(item.message)
        if failures:
            raise incomplete_error(failures)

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
        name = (f"{stack}_job-" if stack else "job-") + SYSTEM_ENTROPY.new_id()[:6]
        spec = job_spec(
            name, image, args, entrypoint=entrypoint, env=env, networks=networks, secrets=secrets, stack=stack
        )
        return await run_job(self._settings, self, spec, self._output)

    async def _output(self, service_id: str, tail: int | None) -> str:
        await self.service(service_id)  # the logs of a job that was removed meanwhile are not its result
        lines = [line.data + b"\n" async for line in self.service_logs(service_id, tail=tail)]
        return b"".join(lines).decode(errors="replace")
