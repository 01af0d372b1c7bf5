"""Check the host paths that a service needs: which paths, which nodes to query, and the resulting warnings (pure).

A path is checked only if no task can start without it: the source of a bind mount, a device, the directory or
disk behind a volume, and the socket of a volume plugin or log driver. A path with a placeholder differs from task to
task and is left out. `manager/api/needs.py` queries the nodes.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import islice

from msgspec import Struct

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.host_folders import (
    DOCKER_ROOT,
    DOCKER_ROOT_NOTE,
    DOCKER_SOCKETS,
    FOLDER_LABEL,
    host_path,
    is_docker_volume_path,
)
from pyswarm.common.specs.log_settings import JOURNALD, SYSLOG, complete_log_driver_problems, log_settings
from pyswarm.common.specs.privileges import task_privileges
from pyswarm.common.specs.storage.volume_options import LOCAL, PLUGIN_SOCKETS, is_bind_volume, is_cluster_mount
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.common.values.log_address import JOURNAL_SOCKET, SYSLOG_SOCKETS
from pyswarm.manager.core.scheduler.filters import CONSTRAINTS, PLATFORM, PRIVILEGES
from pyswarm.manager.core.scheduler.node_index import NodeIndex
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.proto.model.objects import Node, Revision
from pyswarm.proto.model.spec import LogDriver, Mount, ServiceSpec, TaskSpec, containers_of, mounts_of
from pyswarm.proto.model.states import Availability, MountType

NODES_QUERIED_MAX = 100
"""The limit per service. If a hundred nodes lack a path, that is worth a warning even if other nodes have it."""

Answers = Mapping[str, Collection[str]]
"""The missing paths, by node id."""


class RequiredPath(Struct, frozen=True):
    """At least one of `paths` must exist."""

    paths: tuple[str, ...]
    purpose: str
    remedy: str

    def is_missing(self, missing: Collection[str]) -> bool:
        return all(path in missing for path in self.paths)


class PathCheck(Struct, frozen=True):
    """What to check for one service. `covers_all_nodes` is true if `nodes` includes every node that it may run on."""

    service: str
    needs: tuple[RequiredPath, ...]
    nodes: tuple[Node, ...]
    covers_all_nodes: bool

    def is_met(self, answers: Answers) -> bool:
        """Whether at least one node has every path that the service needs."""
        return any(not any(need.is_missing(missing) for need in self.needs) for missing in self.answered(answers))

    def answered(self, answers: Answers) -> list[Collection[str]]:
        return [answers[node.id] for node in self.nodes if node.id in answers]


def path_checks(specs: Iterable[ServiceSpec], nodes: Iterable[Node]) -> list[PathCheck]:
    """Return a check for each of the valid `specs` that needs a path and has a node to run on."""
    active = {node.id: node for node in nodes if not is_lost(node) and node.spec.availability is Availability.ACTIVE}
    index = NodeIndex(active.values())
    allowed: dict[object, tuple[Node, ...]] = {}
    checks = []
    for spec in specs:
        needs, placement = required_paths(spec), spec.task_template.placement
        if not needs or spec.replicas_max == 0:
            continue
        key = placement.constraints, placement.platforms, task_privileges(spec.task_template)
        if key not in allowed:
            allowed[key] = tuple(islice(_eligible_nodes(spec.task_template, active, index), NODES_QUERIED_MAX + 1))
        # Nodes that use Docker Engine are not queried.
        if queried := tuple(node for node in allowed[key] if not node.description.runtime)[:NODES_QUERIED_MAX]:
            checks.append(PathCheck(spec.name, needs, queried, len(queried) == len(allowed[key])))
    return checks


def paths_by_node(checks: Iterable[PathCheck]) -> dict[str, set[str]]:
    """Return all the paths to check on each node, so that a node is queried only once."""
    paths_of: dict[str, set[str]] = {}
    for check in checks:
        paths = [path for need in check.needs for path in need.paths]
        for node in check.nodes:
            paths_of.setdefault(node.id, set()).update(paths)
    return paths_of


def warnings_of(check: PathCheck, answers: Answers) -> list[str]:
    """Return why the service's tasks would fail. The list is empty if some node has all paths, or none has answered."""
    answered = check.answered(answers)
    if not answered or check.is_met(answers):
        return []
    is_certain = check.covers_all_nodes and len(answered) == len(check.nodes)
    prefix = f"service {check.service} {'will' if is_certain else 'may'} fail to start"
    where = _describe_nodes([node for node in check.nodes if node.id in answers], is_certain=is_certain)
    absent = [need for need in check.needs if all(need.is_missing(missing) for missing in answered)]
    if absent:
        return [f"{prefix}: {need.paths[0]}, {need.purpose}, is missing on {where}. {need.remedy}" for need in absent]
    scattered = [need.paths[0] for need in check.needs if any(need.is_missing(missing) for missing in answered)]
    return [f"{prefix}: one of {', '.join(scattered)} is missing on {where}. Make sure that one node has all of them."]


def docker_root_warnings(specs: Iterable[ServiceSpec]) -> list[str]:
    return [
        f"service {spec.name}: on a node without {DOCKER_ROOT}, {DOCKER_ROOT_NOTE}"
        for spec in specs
        if DOCKER_ROOT in map(host_path, mounts_of(spec.task_template))
    ]


def required_paths(spec: ServiceSpec) -> tuple[RequiredPath, ...]:
    template = spec.task_template
    devices = (
        RequiredPath((device.source,), "a device", "Attach the device, or correct the path.")
        for container in containers_of(template)
        for device in (container.confinement.devices if container.confinement else ())
    )
    # `up` has already looked for a folder with a label, and a wait for it has its own warning (host_folders.py).
    mounts = (mount for mount in mounts_of(template) if FOLDER_LABEL + host_path(mount) not in spec.labels)
    candidates = dict.fromkeys((*map(_mount_path, mounts), *devices, _log_driver_path(template.log_driver)))
    return tuple(need for need in candidates if need is not None and not any(map(has_placeholder, need.paths)))


def _mount_path(mount: Mount) -> RequiredPath | None:
    remedy = "Create it there, or correct the path."
    if mount.source in DOCKER_SOCKETS:
        remedy = "Set `enabled = true` below [docker-api] in /etc/pyswarm/config.toml there, and restart pyswarmd."
    elif is_docker_volume_path(host_path(mount)) and mount.type is MountType.BIND:
        remedy = "Do not create it: the node mounts its volumes there. Correct the path."
    if mount.type is MountType.BIND and not mount.create_source:
        return RequiredPath((mount.source,), f"which is to be mounted on {mount.target}", remedy)
    if mount.type is not MountType.VOLUME or mount.volume is None or is_cluster_mount(mount):
        return None
    driver, options = mount.volume.driver, mount.volume.options
    if driver not in ("", LOCAL):
        socket = f"{PLUGIN_SOCKETS}/{driver}.sock"
        return RequiredPath(
            (socket,), f"the socket of the volume plugin {driver}", "Install the plugin there and start it."
        )
    device = options.get("device", "")
    if is_bind_volume(options) or device.startswith("/dev/"):
        return RequiredPath((device,), f"the device of the volume on {mount.target}", remedy)
    return None


def _log_driver_path(driver: LogDriver) -> RequiredPath | None:
    if any(complete_log_driver_problems(driver)):
        return None  # it depends on the default log settings of each node
    settings = log_settings(driver)
    paths: tuple[str, ...]
    if settings.address is not None:
        paths = (settings.address.path,) if settings.address.path and not settings.connects_async else ()
    else:
        paths = {JOURNALD: (JOURNAL_SOCKET,), SYSLOG: SYSLOG_SOCKETS}.get(settings.driver, ())
    remedy = "Start the daemon that listens there, or choose another log driver."
    return RequiredPath(paths, f"the socket of the log driver {settings.driver}", remedy) if paths else None


def _eligible_nodes(template: TaskSpec, active: Mapping[str, Node], index: NodeIndex) -> Iterator[Node]:
    """Yield the nodes that the scheduler may choose, regardless of their free capacity."""
    selected, revision = index.candidates(template.placement.constraints), Revision("", task_template=template)
    for node in active.values() if selected is None else map(active.__getitem__, selected):
        info = NodeInfo(node, node.description.resources)
        if all(admits(info, revision) for _, admits in (CONSTRAINTS, PLATFORM, PRIVILEGES)):
            yield node


def _describe_nodes(nodes: Sequence[Node], *, is_certain: bool) -> str:
    if len(nodes) == 1:
        subject = f"{node_name(nodes[0])}, the only node that"
        return f"{subject} it may run on" if is_certain else f"{subject} has answered; the others are unknown"
    subject = f"each of the {len(nodes)} nodes that"
    return f"{subject} it may run on" if is_certain else f"{subject} have answered; the others are unknown"
