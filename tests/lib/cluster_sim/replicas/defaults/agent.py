"""A simulated node with anonymous volumes, host folders and shared storage, which can list what it has."""

import asyncio
from dataclasses import dataclass
from typing import Any

from lib.cluster_sim.agent import AgentTask
from lib.cluster_sim.replicas.defaults.applications import DATA, IMAGE_WITH_VOLUME, LOCAL_FOLDER, NAS_FOLDER
from lib.cluster_sim.replicas.disks import SLOT, DiskAgent

from pyswarm.common.rules.storage.anonymous_volumes import volumes_to_name
from pyswarm.common.specs.storage.replica_volumes import with_added_volumes
from pyswarm.common.values.required_volume import RequiredVolume
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import Mount, TaskSpec, VolumeSpec, container_names
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import node_storage_pb2 as pb
from pyswarm.proto.v1.runtime_pb2 import Volume

WRITER_POLL_SECONDS = 0.1


@dataclass
class Container:
    storage: str = ""
    """The key in the node's `disk` of what is mounted at `DATA`."""
    volume: str = ""
    """The same, if that is a named volume."""
    started_at: float = 0.0


class StorageAgent(DiskAgent):
    job_seconds = (2.0, 25.0)
    """Long enough to outlast the time after which a silent node is down."""

    def __init__(self, *arguments: Any, nas: set[int], **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.disk |= {LOCAL_FOLDER: set(), NAS_FOLDER: nas}
        self.containers: dict[str, Container] = {}
        """By task. Only those whose task is in `tasks` still exist."""
        self._volumes: dict[str, Volume] = {}

    def storage_of(self, held: AgentTask) -> set[int] | None:
        """Return the writes that a task's container sees at `DATA`. Shared storage is one set for all nodes."""
        return self.disk.get(self.containers[held.assigned.task.id].storage)

    def writers_of(self, storage: set[int]) -> list[AgentTask]:
        return [held for held in self.tasks.values() if held.is_running and self.storage_of(held) is storage]

    def has_started_container(self) -> bool:
        return any(container.started_at for id, container in self.containers.items() if id in self.tasks)

    async def inventory(self) -> bytes:
        """Answer the query of restored managers. Raises Unavailable."""
        await self._connect()
        if not self.is_on:
            raise Unavailable(f"node {self.node_id} has no session")

        mounted = [name for name in self._volumes if self.disk[name] is self.disk[NAS_FOLDER]]
        tasks = [self._describe(held) for id, held in self.tasks.items() if id in self.containers]
        inventory = pb.NodeInventory(tasks=tasks, mounted_volumes=mounted)
        volumes = [pb.NodeVolume(volume=volume) for volume in self._volumes.values()]
        return pb.NodeStorageReport(volumes=volumes, inventory=inventory).SerializeToString()

    def _describe(self, held: AgentTask) -> pb.NodeTask:
        task = held.assigned.task
        container = self.containers[task.id]
        return pb.NodeTask(
            id=task.id,
            service_id=task.service_id,
            service_name=held.assigned.revision.service_name,
            slot=task.slot,
            started_at=container.started_at,
            is_running=held.is_running,
            keeps_files=task.keeps_files,
            volumes={container.volume: True} if container.volume else {},
            written_paths=[container.storage] if container.storage in (LOCAL_FOLDER, NAS_FOLDER) else [],
            stack=held.assigned.revision.task_template.container_spec.labels.get(STACK_LABEL, ""),
            exit_code=0 if held.container is None else held.container.exit_code,
            error="failed" if held.status.is_failure else "",
        )

    def _create_container(self, held: AgentTask) -> None:
        super(DiskAgent, self)._create_container(held)
        task, template = held.assigned.task, self._name_volumes(held)
        mount = next((mount for mount in template.container_spec.mounts if mount.target == DATA), None)

        if mount is not None and mount.type is MountType.BIND:
            container = Container(mount.source)
        elif mount is not None and mount.source:
            name = mount.source.replace(SLOT, str(task.slot))
            self._create_volume(name, mount)
            container = Container(name, volume=name)
        elif mount is not None or _declared_volumes(template):
            container = Container(f"the anonymous volume of {task.id[:6]}")
            self.disk[container.storage] = set()
        else:
            container = Container()
        self.containers[task.id] = container

    def _name_volumes(self, held: AgentTask) -> TaskSpec:
        """Return the template with the volumes that have got names. The task's next status reports them."""
        task, revision = held.assigned.task, held.assigned.revision
        template = revision.task_template
        if not task.keeps_volumes:
            return template

        main, declared = container_names(template)[0], _declared_volumes(template)
        volumes = volumes_to_name(template, main, declared, service_name=revision.service_name, slot=task.slot)
        held.named_volumes = held.named_volumes or tuple(volumes)
        return with_added_volumes(template, volumes)

    def _create_volume(self, name: str, mount: Mount) -> None:
        if name in self._volumes:
            return
        need = self.needs.get(("volume", name))
        if need is not None and isinstance(need.content, RequiredVolume):
            self.lost_volumes.add(name)

        spec = mount.volume or VolumeSpec()
        self.disk[name] = self.disk[NAS_FOLDER] if spec.options else set()
        self._volumes[name] = Volume(name=name, labels=spec.labels, created_at=asyncio.get_running_loop().time())

    async def _prepare_start(self, held: AgentTask) -> None:
        """As the real agent, wait for this node's writers that are already stopping."""
        await super()._prepare_start(held)
        storage = self.storage_of(held)
        while storage is not None and any(writer.must_stop for writer in self.writers_of(storage)):  # noqa: ASYNC110
            await asyncio.sleep(WRITER_POLL_SECONDS)

        if not held.must_stop:
            self.containers[held.assigned.task.id].started_at = asyncio.get_running_loop().time()


def _declared_volumes(template: TaskSpec) -> tuple[str, ...]:
    return (DATA,) if template.container_spec.image.startswith(IMAGE_WITH_VOLUME) else ()
