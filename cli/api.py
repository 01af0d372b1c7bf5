"""The entry point for Python programs (docs/guides/python.md). Only the names in `__all__` are public.

`Client` adds to `ControlClient` the operations that take several calls. They run the commands' own code, so they make
the same checks and print the same warnings on standard error. They print nothing on standard output.
"""

import os
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from pyswarm.cli.client import control, event_following
from pyswarm.cli.commands.following import wait_for_goals
from pyswarm.cli.commands.optimistic_update import update_with_retry
from pyswarm.cli.commands.services.changes import scale_to, submit_change
from pyswarm.cli.commands.services.creation import submit_service
from pyswarm.cli.commands.services.logs import find_log_sources, read_logs
from pyswarm.cli.commands.stacks.deploy import submit_stack
from pyswarm.cli.commands.stacks.inputs import Inputs
from pyswarm.cli.commands.stacks.request import read_request
from pyswarm.cli.flags.service_spec import new_spec
from pyswarm.cli.progress.convergence import Goal
from pyswarm.cli.records import ServiceRow, StackChange, TaskList
from pyswarm.cli.settings import Settings, select_settings
from pyswarm.common.clients.image_pinning import ALWAYS, NEVER
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.printable import escape_text
from pyswarm.common.timeouts import repair_timeouts
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Unavailable
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.states import RestartCondition
from pyswarm.proto.v1.control_pb2 import ClusterEvent
from pyswarm.proto.v1.logs_pb2 import LogMessage, LogOptions

__all__ = ["Client", "ClusterEvent", "LogMessage", "ServiceRow", "StackChange", "TaskList", "connect"]

_FAILED_JOB_LINES: Final = 20


@asynccontextmanager
async def connect(context: str | None = None) -> AsyncIterator["Client"]:
    """Yield a client of the context's cluster, by default of the cluster that the `pyswarm` command would use."""
    if context == "":  # an unset variable must not select another cluster
        raise InvalidArgument("the context name must not be empty", remedy="Omit it to use the current context.")
    repair_timeouts()
    settings = select_settings(root=os.environ.get("PYSWARM_ROOT") or "/", host="", context=context or "")
    async with control.connect(settings) as client:
        yield Client(client.channel, settings)


class Client(control.ControlClient):
    """Made by `connect`. A wait raises FailedPrecondition with the reason if a service does not converge."""

    def __init__(self, channel: Any, settings: Settings) -> None:
        super().__init__(channel)
        self._settings = settings

    async def deploy(
        self,
        stack: str,
        file: str | os.PathLike[str],
        *more_files: str | os.PathLike[str],
        prune: bool = False,
        wait: bool = True,
    ) -> list[StackChange]:
        """Deploy Compose files or Kubernetes manifests, as `pyswarm stack deploy` does."""
        request = read_request(Inputs([os.fspath(path) for path in (file, *more_files)]), stack, None)
        changes, goals, routed = await submit_stack(
            self._settings, self, request, prune=prune, resolve=ALWAYS, with_logins=False, detach=not wait
        )
        if wait and goals:
            await wait_for_goals(self, goals, quiet=True, stack=stack, routed=routed)
        return list(changes)

    async def scale(self, service: str, replicas: int, *, wait: bool = True) -> None:
        """Set a service's number of replicas, as `pyswarm service scale` does."""
        goal, _ = await update_with_retry(
            lambda: self.service_row(service),
            lambda row: submit_change(
                self._settings, self, row, scale_to(replicas), resolve=NEVER, with_logins=False, detach=not wait
            ),
        )
        if wait:
            await wait_for_goals(self, [goal], quiet=True)

    async def service_logs(
        self, name: str, *, follow: bool = False, tail: int | None = None
    ) -> AsyncIterator[LogMessage]:
        """Yield one message for each log line of a service or task, as `pyswarm service logs` does."""
        options = LogOptions(follow=follow, tail=-1 if tail is None else tail)
        async for message, _ in read_logs(self, *await find_log_sources(self, name), options):
            yield message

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
        flags = {
            "mode": "replicated-job",
            "restart_condition": RestartCondition.NONE,
            "entrypoint": entrypoint,
            "env": [f"{key}={value}" for key, value in (env or {}).items()],
            "network": networks,
            "secret": secrets,
            "label": [f"{STACK_LABEL}={stack}"] if stack else [],
        }
        name = (f"{stack}_job-" if stack else "job-") + SYSTEM_ENTROPY.new_id()[:6]
        spec = new_spec(name=name, image=image, args=args, flags=flags, environment={})
        job = await submit_service(self._settings, self, spec, resolve=ALWAYS, with_logins=False)
        is_kept = False
        try:
            return await self._wait_for_job(Goal(job.id, name))
        except Unavailable as error:
            is_kept = True
            error.remedy = f"The job remains. Check `pyswarm service ps {name}` before you run it again."
            raise
        finally:
            if not is_kept:
                await self.remove_service(job.id)

    async def _wait_for_job(self, goal: Goal) -> str:
        try:
            await wait_for_goals(self, [goal], quiet=True)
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
