"""A container as the Docker API sees it: the runtime's and the worker's records, with its id, name and state (pure).

Both records stay protobuf messages, because a list reads only a few fields of hundreds of them.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.common.values.container_name import COMPOSE_NAME_LABEL, is_standalone_config, shown_name, task_id_of
from pyswarm.common.values.human import ago, human_duration
from pyswarm.proto.v1 import local_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

STATES: Final = ("created", "restarting", "running", "removing", "paused", "exited", "dead")
UP: Final = ("running", "paused", "restarting")
"""The states that Docker counts as running."""
_BUILD_LABEL: Final = "pyswarm.build"
_NO_RECORD: Final = local_pb2.StandaloneContainer()


class ContainerView(NamedTuple):
    """A container's runtime and worker records. For a task, `standalone` has only networks and ports."""

    container: pb.Container
    standalone: local_pb2.StandaloneContainer = _NO_RECORD

    @property
    def is_standalone(self) -> bool:
        return bool(self.standalone.spec.name)

    @property
    def id(self) -> str:
        return shown_id(self.container.id)

    @property
    def name(self) -> str:
        return self.standalone.spec.name or name_of(self.container)

    @property
    def network_mode(self) -> str:
        """The container's first network, or `host`, `none` or "container:NAME"."""
        if self.standalone.spec.endpoints:
            return self.standalone.spec.endpoints[0].network
        if self.standalone.links:
            return self.standalone.links[0].network_name
        return "host" if self.container.config.network_namespace == "host" else "default"

    @property
    def has_unhandled_restart(self) -> bool:
        """Whether the container has exited and is due for a restart, but the worker has not handled the exit yet."""
        container, record = self.container, self.standalone
        restarts = record.restarts_on_failure if container.exit_code else record.restarts_on_success
        return restarts and container.state == pb.STOPPED and not container.was_stopped

    @property
    def state(self) -> str:
        """One of STATES."""
        state = self.container.state
        if state == pb.CONTAINER_RUNNING:
            return "running"
        if state == pb.CONTAINER_PAUSED:
            return "paused"
        if self.standalone.is_removing:
            return "removing"
        if self.standalone.is_restarting or self.has_unhandled_restart:
            return "restarting"
        # A container whose restart has failed is CREATED again.
        return "exited" if state == pb.STOPPED or self.container.started_at else "created"


def name_of(container: pb.Container) -> str:
    return shown_name(container.id, container.config)


def record_id(container: pb.Container) -> str:
    """Return the id of the worker's record. A Compose service that runs as a sidecar shows its task's networks."""
    is_compose_service = COMPOSE_NAME_LABEL in container.config.labels
    return task_id_of(container.id, container.config) if is_compose_service else container.id


def join_records(
    containers: Iterable[pb.Container], records: local_pb2.ListOwnContainersResponse
) -> list[ContainerView]:
    """Return a node's containers, newest first, without build steps and partly created containers."""
    by_id = {record.id: record for record in (*records.containers, *records.tasks)}
    views = [
        ContainerView(container, by_id.get(record_id(container), _NO_RECORD))
        for container in containers
        if container.config.restartable or _BUILD_LABEL not in container.config.labels
    ]
    complete = [
        view for view in views if view.standalone is not _NO_RECORD or not is_standalone_config(view.container.config)
    ]
    return sorted(complete, key=lambda view: (-view.container.created_at, view.container.id))


def status_text(container: pb.Container, state: str, now: float) -> str:
    """Return what `docker ps` shows: `Up 3 hours (healthy)`."""
    if state in ("exited", "restarting"):
        return f"{state.capitalize()} ({container.exit_code}) {ago(container.finished_at, now)}"
    if state in ("created", "removing"):
        return "Created" if state == "created" else "Removal In Progress"
    health = container.health.status
    remark = "Paused" if state == "paused" else "health: starting" if health == "starting" else health
    return f"Up {human_duration(max(0.0, now - container.started_at))}{f' ({remark})' if remark else ''}"
