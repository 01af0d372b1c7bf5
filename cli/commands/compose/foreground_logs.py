"""Print the output of an `up` in the foreground. Each container has its own stream, which ends with its last line."""

import asyncio
from collections.abc import Collection, Sequence
from typing import Final

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.commands.compose.log_names import LogNames, write_log_chunks
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.library.projects.running.exits import has_started
from pyswarm.cli.library.projects.running.foreground import ForegroundOptions
from pyswarm.cli.library.projects.running.members import Member
from pyswarm.cli.records import TaskList
from pyswarm.common.rpc.log_following import follow_logs
from pyswarm.common.rules.tasks.log_deduplication import chunks_of
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.spec import container_names
from pyswarm.proto.v1.logs_pb2 import LogOptions

_SILENCE_SECONDS_MAX: Final = 10.0
"""How long the stream of a container that has exited may deliver nothing, as when its node is lost."""


class ForegroundLogs:
    """`earlier_ids` are the tasks from before the command, of which only new lines are shown."""

    def __init__(
        self, client: ControlClient, group: asyncio.TaskGroup, options: ForegroundOptions, earlier_ids: Collection[str]
    ) -> None:
        self._client = client
        self._group = group
        self._options = options
        self._earlier_ids = earlier_ids
        self._names: LogNames | None = None
        self._streams: dict[str, list[asyncio.Task[None]]] = {}
        self._active_ids: set[str] = set()

    def follow(self, members: Sequence[Member], tasks: TaskList) -> None:
        """Open the streams of those tasks of the members that have started since the last call."""
        templates = {member.row.service.id: member.row.spec.task_template for member in members}
        for task in tasks.tasks:
            if task.id in self._streams or task.service_id not in templates or not has_started(task):
                continue
            template, names = templates[task.service_id], self._names_of(members, tasks)
            self._streams[task.id] = [
                self._group.create_task(self._print(task.id, container, prefix))
                for container in (container_names(template) if template.companions else [""])
                if (prefix := names.prefix(task.id, container, tasks)) is not None
            ]

    async def drain(self, task_id: str) -> None:
        """Wait for the last lines of a task that has ended."""
        pending = set(self._streams.get(task_id, ()))
        while pending:
            self._active_ids.discard(task_id)
            _, pending = await asyncio.wait(pending, timeout=_SILENCE_SECONDS_MAX)
            if pending and task_id not in self._active_ids:
                echo_warnings([f"the output of task {task_id} may be incomplete: see `pyswarm compose logs`"])
                return

    def close(self) -> None:
        for streams in self._streams.values():
            for stream in streams:
                stream.cancel()

    def _names_of(self, members: Sequence[Member], tasks: TaskList) -> LogNames:
        if self._names is None:
            self._names = LogNames(members, tasks, index=0, is_tail=False, no_color=self._options.no_color)
        self._names.members = list(members)
        return self._names

    async def _print(self, task_id: str, container: str, prefix: str) -> None:
        tail, prefix = 0 if task_id in self._earlier_ids else -1, "" if self._options.no_log_prefix else prefix
        options = LogOptions(follow=True, until_exit=True, in_pieces=True, tail=tail, container=container)
        try:
            async for message in follow_logs(
                lambda resumed: self._client.logs(service_ids=[], task_ids=[task_id], options=resumed), options
            ):
                self._active_ids.add(task_id)
                echo_warnings([message.note] if message.note else [])
                write_log_chunks(chunks_of(message), prefix, timestamps=self._options.timestamps, keeps_streams=True)
        except SwarmError as error:  # the result of the tests does not depend on their log
            echo_warnings([f"failed to read the output of task {task_id}: {error.message}"])
