"""A task's resources on its node: images, task volumes, network, files and containers.

They are prepared in this order, each using the results of those before it, and released in reverse. Both operations are
idempotent, so an agent that restarted or failed halfway need not know how far it got.

What changes while a container runs, such as its published ports and health checks, is in `controller.py`.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import copy
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.log import get_logger
from pyswarm.common.specs.privileges import denial_reason, privileges_of, remedy_for
from pyswarm.common.specs.storage.image_mounts import merges_of
from pyswarm.common.specs.storage.replica_volumes import with_added_volumes
from pyswarm.common.specs.storage.volume_options import is_node_local_volume
from pyswarm.common.template.placeholders import render_placeholders
from pyswarm.common.values.volume_name import is_volume_name
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied, SwarmError
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import Mount, map_containers, mounts_of
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.anonymous_volumes import anonymous_volumes_of
from pyswarm.worker.agent.tasks.container_config import add_kept_files, compose_labels, container_config, expand_spec
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.docker_paths import map_docker_paths
from pyswarm.worker.agent.tasks.images import PulledImage
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.members import TaskMember, members_of
from pyswarm.worker.agent.tasks.network_request import network_request_of
from pyswarm.worker.agent.tasks.template_values import template_values
from pyswarm.worker.agent.tasks.wait_reporter import WaitReason
from pyswarm.worker.network.port import JoinedNetwork
from pyswarm.worker.volumes.task_storage import add_task_storage, needs_directory

log = get_logger(__name__)

LOST_VOLUME_POLL_SECONDS: Final = 0.5


class Prepared(Struct, frozen=True):
    """What has been prepared so far. The mappings are by container id."""

    images: Mapping[str, PulledImage] = {}
    mounted_images: Mapping[str, PulledImage] = {}
    """By the `source` of the image mounts."""
    joined: JoinedNetwork | None = None
    files: Mapping[str, tuple[Mount, ...]] = {}
    task_directory: str = ""
    containers: Mapping[str, pb.Container] = {}
    named_volumes: tuple[ReplicaVolume, ...] | None = None
    """None unless the task keeps its anonymous volumes."""
    report_wait: Callable[[WaitReason], None] = lambda _: None
    """Called before a step that can block. If the step is slow, `service ps`, `why` and deploys show the reason."""


class TaskResource(ABC):
    """One kind of resource that tasks hold on their node. It keeps no per-task state."""

    is_cancellable = False
    """Preparing depends on a remote party, such as a registry, and is cancelled when the task should no longer run."""

    outlives_task = False
    """It is retained after the task has ended, until the managers delete the task."""

    def __init__(self, context: TaskContext) -> None:
        self._context = context

    @abstractmethod
    async def prepare(self, task: AcceptedTask, prepared: Prepared) -> Prepared:
        """Add this resource to what has been prepared so far. Raises SwarmError or OSError if it is unavailable."""

    async def release(self, task_id: str) -> None:  # noqa: B027
        """Release this resource of a task, or whatever part of it exists. Checks and images have none."""

    async def release_after_exit(self, task_id: str) -> None:
        if not self.outlives_task:
            await self.release(task_id)


class ImageResource(TaskResource):
    """An image outlives its tasks: others may need it, and `pyswarm image prune` removes unused ones."""

    is_cancellable = True
    outlives_task = True

    async def prepare(self, task: AcceptedTask, prepared: Prepared) -> Prepared:
        pulled: dict[str, PulledImage] = {}
        for member in members_of(task):
            sources = [mount.source for mount in member.spec.mounts if mount.type is MountType.IMAGE]
            for reference in (member.spec.image, *sources):
                if reference not in pulled:
                    with with_companion_in_errors(member, suffix=True):
                        pulled[reference] = await self._prefetched(task, reference) or await self._pull(
                            reference, prepared
                        )
        for reference in (*self._needed_seeds(task), *merges_of(task.spec).values()):
            await self._pull(reference, prepared, is_copied=True)
        return replace(
            prepared,
            images={member.id: pulled[member.spec.image] for member in members_of(task)},
            mounted_images={m.source: pulled[m.source] for m in mounts_of(task.spec) if m.type is MountType.IMAGE},
        )

    async def _prefetched(self, task: AcceptedTask, reference: str) -> PulledImage | None:
        """A tag that was resolved for this task is not resolved again, because the slot is down by now."""
        prefetch = task.task.prefetch
        if prefetch is None or task.task.is_prefetching or prefetch.node_id != self._context.node_id:
            return None
        return None if "@" in reference else await self._context.images.local(reference)

    def _needed_seeds(self, task: AcceptedTask) -> list[str]:
        """Return the seed images of the volumes that the node lacks. The others may no longer exist anywhere."""
        if not (mounts := [mount for mount in mounts_of(task.spec) if mount.seed_image]):
            return []
        values = template_values(task, self._context.node_id, self._context.node)
        seeds = [(render_placeholders(mount.source, values), mount.seed_image) for mount in mounts]
        return sorted({image for name, image in seeds if is_volume_name(name) and not self._context.has_volume(name)})

    async def _pull(self, reference: str, prepared: Prepared, *, is_copied: bool = False) -> PulledImage:
        prepared.report_wait(self._context.images.status(reference).reason)
        try:
            # Files that are copied into a volume stay there, so no other image with this tag may stand in.
            return await (
                self._context.images.fetch(reference) if is_copied else self._context.images.for_task(reference)
            )
        except (NotFound, PermissionDenied) as error:
            # Scripts look for Docker's wording in `service ps`.
            message = f"No such image: {reference}: {error.message}"
            raise type(error)(message, remedy=error.remedy, reason=error.reason) from error


class NodePolicyCheck(TaskResource):
    """Enforces the node policy on a task's privileges; no manager can override it."""

    async def prepare(self, task: AcceptedTask, prepared: Prepared) -> Prepared:
        node = self._context.node
        for member in members_of(task):
            privileges = privileges_of(member.spec)
            if refusal := denial_reason(privileges, node):
                with with_companion_in_errors(member):
                    raise FailedPrecondition(
                        f"{refusal} on {node.hostname}", remedy=remedy_for(privileges, node, node.hostname)
                    )
        return prepared


class LostVolumeCheck(TaskResource):
    """Blocks a task while a volume with its service's data is missing, so that it does not get an empty one."""

    is_cancellable = True
    outlives_task = True

    async def prepare(self, task: AcceptedTask, prepared: Prepared) -> Prepared:
        context = self._context
        if not (mounts := list(filter(is_node_local_volume, mounts_of(task.spec)))):
            return prepared
        values = template_values(task, context.node_id, context.node)
        names = sorted(filter(is_volume_name, {render_placeholders(mount.source, values) for mount in mounts}))
        while lost := list(filter(context.affected_service, names)):
            node, service = context.node.hostname, task.service_name
            prepared.report_wait(ReasonCode.LOST_VOLUMES.of(volumes=",".join(lost), node=node, service=service))
            await asyncio.sleep(LOST_VOLUME_POLL_SECONDS)
        return prepared


class NetworkResource(TaskResource):
    async def prepare(self, task: AcceptedTask, prepared: Prepared) -> Prepared:
        prepared.report_wait("setting up its networks")
        return replace(prepared, joined=await self._context.network.join(network_request_of(task)))

    async def release(self, task_id: str) -> None:
        await self._context.network.leave(task_id)


class FilesResource(TaskResource):
    """Secrets and configs."""

    async def prepare(self, task: AcceptedTask, prepared: Prepared) -> Prepared:
        assert prepared.joined is not None, "templates may use the task's address"
        files = {}
        for member in members_of(task):
            if member.spec.secrets or member.spec.configs:
                prepared.report_wait("writing its secrets and configs")
                values = template_values(task, self._context.node_id, self._context.node, prepared.joined.address)
                with with_companion_in_errors(member):
                    files[member.id] = await self._context.secrets.write(
                        task.task.id, expand_spec(member.spec, values), values, container=member.companion_name
                    )
        return replace(prepared, files=files) if files else prepared

    async def release(self, task_id: str) -> None:
        self._context.secrets.remove(task_id)


class TaskVolumesResource(TaskResource):
    """Task volumes, and the /dev/shm that the containers of a task share."""

    async def prepare(self, task: AcceptedTask, prepared: Prepared) -> Prepared:
        if not needs_directory(task.spec):
            return prepared
        prepared.report_wait("creating its task volumes")
        values = template_values(task, self._context.node_id, self._context.node)
        spec = map_containers(task.spec, lambda container: expand_spec(container, values))
        return replace(prepared, task_directory=await self._context.task_volumes.create(task.task.id, spec))

    async def release(self, task_id: str) -> None:
        await self._context.task_volumes.remove(task_id)

    async def release_after_exit(self, task_id: str) -> None:
        if not self._context.task_volumes.is_retained(task_id):
            await self.release(task_id)


class ContainerResource(TaskResource):
    """The logs of an exited container stay readable until its task is deleted."""

    outlives_task = True

    async def prepare(self, task: AcceptedTask, prepared: Prepared) -> Prepared:
        if task.task.keeps_volumes:
            volumes = tuple(
                volume
                for member in members_of(task)
                for volume in anonymous_volumes_of(task, member, prepared.images[member.id].image.volumes)
            )
            task = replace(task, spec=with_added_volumes(task.spec, volumes))
            prepared = replace(prepared, named_volumes=volumes)

        containers = {}
        for member in members_of(task):
            with with_companion_in_errors(member):
                config = self._config(task, member, prepared)
                prepared.report_wait(runtime_wait_reason(member, "create"))
                containers[member.id] = await self._context.runtime.create(member.id, config)
        return replace(prepared, containers=containers)

    def _config(self, task: AcceptedTask, member: TaskMember, prepared: Prepared) -> pb.ContainerConfig:
        assert prepared.joined is not None, "a container joins its task's network"
        context, image, files = self._context, prepared.images[member.id], prepared.files.get(member.id, ())
        config = container_config(
            task, node_id=context.node_id, node=context.node, joined=prepared.joined, files=files, member=member
        )
        if image.is_substitute:
            config.image = image.image.id
        for mount in config.mounts:
            if mount.is_image and (mounted := prepared.mounted_images[mount.source]).is_substitute:
                mount.source = mounted.image.id
        if member.spec.secrets:
            variables = context.secrets.variables(task.task.id, member.spec, container=member.companion_name)
            config.secret_variables.extend(variables)
        config.stack = task.stack
        if context.paths is not None:
            map_docker_paths(config, context.paths)
            add_kept_files(config, task, member)
            config.task_created_at, config.release = task.task.created_at, task.release
            # Not on a Docker Engine, where Compose would take the containers for its own.
            config.labels.update(compose_labels(task, member))
        add_task_storage(config, task.spec, prepared.task_directory)
        return config

    async def release(self, task_id: str, *, discard_files: bool = False) -> None:
        """Remove one container. `TaskResources` also calls this with the id of each companion."""
        try:
            await self._context.runtime.remove(task_id, force=True, discard_files=discard_files)
        except NotFound:
            log.debug("the container was already removed", task=task_id)


@contextmanager
def with_companion_in_errors(member: TaskMember, *, suffix: bool = False) -> Iterator[None]:
    """Add a companion's name to SwarmErrors: as a prefix, or as a suffix where scripts match the beginning."""
    try:
        yield
    except SwarmError as error:
        if member.companion is None:
            raise
        named = copy(error)  # the tasks that share a pull also share its error
        named.message = f"{error.message} ({member.label})" if suffix else f"{member.label}: {error.message}"
        raise named from error


def runtime_wait_reason(member: TaskMember, verb: str, *, fs_group: str = "") -> str:
    """Return what a call to the runtime waits for. Volumes of plugins and file servers are the likely cause."""
    volumes = [
        f"{mount.source or mount.target} ({mount.volume.driver or mount.volume.options.get('type', 'local')})"
        for mount in member.spec.mounts
        if mount.type is MountType.VOLUME and mount.volume and (mount.volume.driver or mount.volume.options)
    ]
    reason = f"waiting for the runtime to {verb} {member.label}"
    if verb == "create" and any(mount.seed_image for mount in member.spec.mounts):
        return f"{reason}, which fills new volumes from their seed images"
    if volumes:
        return f"{reason} with volume {', '.join(volumes)}"
    may_walk_volumes = fs_group and any(mount.type is MountType.VOLUME for mount in member.spec.mounts)
    return f"{reason}, which applies fs_group to its volumes" if may_walk_volumes else reason


def resource_kinds(context: TaskContext) -> tuple[TaskResource, ...]:
    """Return the kinds of resources that a task holds, in the order in which they are prepared."""
    return (
        NodePolicyCheck(context),
        LostVolumeCheck(context),
        ImageResource(context),
        # Volumes are released after the network: erasing them can take minutes, and the task's addresses are reused.
        TaskVolumesResource(context),
        NetworkResource(context),
        FilesResource(context),
        ContainerResource(context),
    )


class TaskResources:
    """The resources of one task. Set `may_exist` if a previous agent may have prepared any of them."""

    def __init__(
        self, task_id: str, kinds: Sequence[TaskResource], *, may_exist: bool, companion_ids: Sequence[str] = ()
    ) -> None:
        self._task_id = task_id
        self._companion_ids = companion_ids
        self._kinds = kinds
        self._prepared_count = len(kinds) if may_exist else 0
        """How many of the resources may exist, counted from the first."""
        self.needs_release = may_exist
        """Whether any of these must be released when the task ends."""
        self._waiting: asyncio.Timeout | None = None

    async def prepare(self, task: AcceptedTask, report_wait: Callable[[WaitReason], None]) -> Prepared | None:
        """Prepare all resources; return None if that was cancelled."""
        prepared = Prepared(report_wait=report_wait)
        for number, resource in enumerate(self._kinds, start=1):
            self._prepared_count = max(self._prepared_count, number)
            self.needs_release |= not resource.outlives_task
            if not resource.is_cancellable:
                prepared = await resource.prepare(task, prepared)
                continue
            try:
                async with asyncio.timeout(None) as waiting:
                    self._waiting = waiting
                    prepared = await resource.prepare(task, prepared)
            except TimeoutError:
                if waiting.expired():
                    return None
                raise
            finally:
                self._waiting = None
        return prepared

    def cancel_wait(self) -> None:
        """Cancel a slow preparation, because the task should no longer run."""
        if self._waiting is not None:
            waiting, self._waiting = self._waiting, None
            waiting.reschedule(asyncio.get_running_loop().time())

    async def release_after_exit(self) -> None:
        """Release what an ended task no longer needs."""
        for resource in reversed(self._kinds[: self._prepared_count]):
            await resource.release_after_exit(self._task_id)
        self.needs_release = False

    async def release(self, *, discard_files: bool = False) -> None:
        """Release everything, including what the journal lost in a power failure."""
        for resource in reversed(self._kinds):
            if isinstance(resource, ContainerResource):
                for container_id in (self._task_id, *reversed(self._companion_ids)):
                    await resource.release(container_id, discard_files=discard_files)
            else:
                await resource.release(self._task_id)
