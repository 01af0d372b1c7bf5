"""Ask the nodes which files a service's running tasks have written in their writable image mounts.

No later task gets those files. Nodes keep them for a time.
"""

import asyncio
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.relay import RelayClient
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.rules.node_support.agent_features import KEPT_FILES
from pyswarm.common.specs.storage.image_mounts import has_writable_image_mount
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.objects import Task
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.v1 import relay_pb2, types_pb2

ANSWER_SECONDS_MAX: Final = 15.0
_CONCURRENT_TASKS_MAX: Final = 4


class TaskWrites(Struct, frozen=True):
    """`paths` are the first few of `count`, unescaped. `error` is why the task's files could not all be listed.

    `is_kept` means that the node will keep them. A node that `is_down` was not asked.
    """

    task_name: str
    paths: tuple[str, ...] = ()
    count: int = 0
    error: str = ""
    is_kept: bool = False
    is_down: bool = False


async def written_files(client: ControlClient, service_id: str) -> tuple[TaskWrites, ...]:
    """Return the running tasks that have written files, or that could not be asked. Needs the role operator."""
    listing = await client.tasks(service_ids=[service_id])
    writable = {id for id, revision in listing.revisions.items() if has_writable_image_mount(revision.task_template)}
    tasks = [task for task in listing.tasks if task.state is TaskState.RUNNING and task.revision_id in writable]
    relay, turns = RelayClient(client.channel), asyncio.Semaphore(_CONCURRENT_TASKS_MAX)

    async def ask(task: Task) -> TaskWrites:
        service = listing.services.get(service_id)
        name = f"{service.spec.name if service else service_id}.{task.slot or task.node_id}"
        node = listing.nodes.get(task.node_id)
        if node is None or node.status.state is NodeState.DOWN:
            writes = TaskWrites(name, error=f"its node {listing.hostname(task.node_id)} is down", is_down=True)
        else:
            async with turns:
                writes = await _writes_of(relay, task.id, name)
        keeps_files = node is not None and KEPT_FILES in node.description.features
        return replace(writes, is_kept=keeps_files) if writes.error and not writes.count else writes

    answers = await asyncio.gather(*map(ask, sorted(tasks, key=lambda task: (task.slot, task.node_id))))
    return tuple(writes for writes in answers if writes.count or writes.error)


async def _writes_of(relay: RelayClient, task_id: str, name: str) -> TaskWrites:
    request = relay_pb2.RelayRequest(target=task_id, written_files=True)
    try:
        async with time_limit(ANSWER_SECONDS_MAX), relay.open(request) as stream:
            files = types_pb2.WrittenFiles.FromString(b"".join([output.data async for output in stream.outputs()]))
    except SwarmError as error:
        return TaskWrites(name, error=error.message)
    except TimeoutError:
        return TaskWrites(name, error=f"its node did not answer within {ANSWER_SECONDS_MAX:g} s")
    return TaskWrites(name, tuple(files.paths), files.count, files.error, files.is_kept)
