"""Combine the managers' plan of a deploy with the builds that are still to come (no I/O)."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.library.projects.mounts import MountRow
from pyswarm.cli.library.projects.selection import build_name_of
from pyswarm.cli.library.projects.volumes.external_volumes import VolumeNames
from pyswarm.common.rules.tasks.member_groups import member_groups, shared_node_storage
from pyswarm.common.specs.inferred_settings import ORDER_LABEL, RESTART_LABEL
from pyswarm.common.specs.masking import masked_spec
from pyswarm.common.specs.storage.volume_options import is_cluster_mount
from pyswarm.proto.model.releases import RestorePoint
from pyswarm.proto.model.spec import ServiceSpec, container_images_of, images_of, mounts_of
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import control_pb2 as pb

Action = Literal["create", "update", "restart", "remove", "unchanged"]

_ACTIONS: Final[Mapping[str, Action]] = {"created": "create", "updated": "update", "removed": "remove"}
_FIELD_NAMES: Final = {
    "env": "environment",
    "args": "command",
    "command": "entrypoint",
    "dir": "working directory",
    "companions": "sidecars",
    "mode": "replicas",
}
_LABEL_NAMES: Final = {RESTART_LABEL: "restart policy", ORDER_LABEL: "update order"}
_WRAPPERS: Final = ("task_template", "container_spec", "endpoint_spec")


class ServiceSummary(Struct, frozen=True):
    """`spec` is None for a service that is removed. `nodes` are where its tasks are expected to run."""

    name: str
    action: Action
    reasons: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    spec: ServiceSpec | None = None
    replaces_tasks: bool = False
    """Whether running tasks may be stopped."""
    keeps: str = ""
    """What each replica keeps, if the service is new or that changes."""
    new_defaults: tuple[str, ...] = ()
    ports: tuple[str, ...] = ()
    """Who can reach its published ports, if the service is new or that changes."""
    is_interrupted: bool = False
    """Whether it serves nothing until its new tasks are ready."""

    def masked(self) -> "ServiceSummary":
        return replace(self, spec=self.spec and masked_spec(self.spec))

    def __repr__(self) -> str:
        """A program that prints its plan must not write passwords into a log."""
        return Struct.__repr__(self.masked())


class BuildSummary(Struct, frozen=True):
    """`has_files` is true for an image of shipped files or of a volume's first content."""

    image: str
    is_needed: bool
    has_files: bool


class MountSummary(Struct, frozen=True):
    """`nodes` have the volume's data, or are expected to get it if `is_estimate`."""

    row: MountRow
    nodes: tuple[str, ...] = ()
    is_new: bool = False
    is_estimate: bool = False


class FileChanges(Struct, frozen=True, order=True):
    """Files that the cluster loses from the local path `source`, by their names in the project.

    `replaced` leaves out edits of the files that git tracks. `spared` are no longer sent, but stay.
    """

    source: str
    deleted: tuple[str, ...] = ()
    replaced: tuple[str, ...] = ()
    spared: tuple[str, ...] = ()


class MemberGroupSummary(Struct, frozen=True):
    """`shared_storage` keeps several of the members on one node."""

    services: tuple[str, ...]
    replicas: int
    shared_storage: tuple[str, ...] = ()


class Summary(Struct, frozen=True):
    """What `up` is about to do. `others` are the changes of networks, secrets, configs and cluster volumes."""

    stack: str
    services: tuple[ServiceSummary, ...]
    builds: tuple[BuildSummary, ...] = ()
    mounts: tuple[MountSummary, ...] = ()
    others: tuple[pb.StackChange, ...] = ()
    warnings: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    """The project's files that were read."""
    file_changes: tuple[FileChanges, ...] = ()
    member_groups: tuple[MemberGroupSummary, ...] = ()
    restore_point: RestorePoint = RestorePoint()

    @property
    def has_changes(self) -> bool:
        return bool(self.others) or any(service.action != "unchanged" for service in self.services)

    @property
    def with_new_tasks(self) -> set[str]:
        """The services whose tasks get another spec. A restart or recreation gives them none."""
        return {service.name for service in self.services if service.action == "update" and service.replaces_tasks}


def summarize_services(
    specs: Sequence[ServiceSpec],
    plan: pb.StackPlan,
    deployed: Mapping[str, ServiceSpec],
    *,
    unbuilt: Collection[str],
    restarted: Mapping[str, str],
) -> Iterator[ServiceSummary]:
    """`unbuilt` are the names of the images that will be built. `restarted` has the reason for each forced restart."""
    planned = {service.change.name: service for service in plan.services}
    for spec in specs:
        service = planned.pop(spec.name, pb.PlannedService())
        nodes = tuple(dict.fromkeys(task.node for task in service.tasks if task.node))
        unplaced = tuple(dict.fromkeys(f"no node fits: {task.why_not}" for task in service.tasks if task.why_not))
        ports = tuple(service.ports)
        if service.change.action == "created":
            yield ServiceSummary(spec.name, "create", unplaced, nodes, spec, keeps=service.keeps, ports=ports)
            continue
        reasons = dict.fromkeys(_reasons(spec, deployed.get(spec.name, spec), service.differences, unbuilt))
        if spec.name in restarted and not reasons:
            summary = ServiceSummary(spec.name, "restart", (restarted[spec.name], *unplaced), nodes, spec, True)
        else:
            action = "update" if reasons else _ACTIONS.get(service.change.action, "unchanged")
            replaces_tasks = bool(service.stopped) or "image" in reasons or "shipped files" in reasons
            summary = ServiceSummary(spec.name, action, (*reasons, *unplaced), nodes, spec, replaces_tasks)
        summary = replace(summary, is_interrupted=summary.replaces_tasks and spec.name in plan.interrupted_services)
        yield replace(summary, keeps=service.keeps, new_defaults=tuple(service.new_defaults), ports=ports)
    yield from (ServiceSummary(name, "remove", replaces_tasks=True) for name in planned)


def summarize_member_groups(
    services: Sequence[ServiceSummary], deployed: Mapping[str, ServiceSpec]
) -> Iterator[MemberGroupSummary]:
    """Yield the groups that the stack will have, including the deployed services that the plan leaves out."""
    specs = {**deployed, **{service.name: service.spec for service in services}}
    for group in member_groups(filter(None, specs.values())):
        replicas = sum(spec.replicas_max or 0 for spec in group)
        yield MemberGroupSummary(tuple(spec.name for spec in group), replicas, tuple(shared_node_storage(group)))


def summarize_mounts(
    rows: Sequence[MountRow],
    services: Sequence[ServiceSummary],
    volume_nodes: Mapping[str, Sequence[str]],
    *,
    stack: str,
    others: Sequence[pb.StackChange] = (),
) -> Iterator[MountSummary]:
    """`volume_nodes` names the nodes of the existing `local` volumes. It lacks those without the stack's prefix."""
    expected = _expected_nodes(services, others)
    existing = VolumeNames(volume_nodes)
    for row in rows:
        nodes = dict.fromkeys(node for name in existing.named_by(row.name) for node in volume_nodes[name])
        if nodes:
            yield MountSummary(row, tuple(nodes))
        elif row.name in expected:
            yield MountSummary(
                row, tuple(expected[row.name]), is_new=row.name.startswith(f"{stack}_"), is_estimate=True
            )
        else:
            yield MountSummary(row)


def _expected_nodes(services: Sequence[ServiceSummary], others: Sequence[pb.StackChange]) -> dict[str, dict[str, None]]:
    """Return the nodes of the tasks that mount each volume, in order. Existing cluster volumes are left out."""
    created = VolumeNames(change.name for change in others if (change.kind, change.action) == ("volume", "created"))
    expected: dict[str, dict[str, None]] = {}
    for service in services:
        if service.spec is None:
            continue
        for mount in mounts_of(service.spec.task_template):
            exists = is_cluster_mount(mount) and not created.named_by(mount.source)
            if mount.type is MountType.VOLUME and not exists:
                expected.setdefault(mount.source, {}).update(dict.fromkeys(service.nodes))
    return expected


def _reasons(
    spec: ServiceSpec, old: ServiceSpec, differences: Sequence[str], unbuilt: Collection[str]
) -> Iterator[str]:
    """Yield a few words for each difference. `stack plan` shows the same differences in full."""
    programs = container_images_of(spec.task_template)
    for image in images_of(spec.task_template):
        if build_name_of(image) in unbuilt:
            yield "image" if image in programs else "shipped files"
    for line in differences:
        path, _, change = line.partition(": ")
        field = next(part for part in path.split(".") if part not in _WRAPPERS)
        if field == "mounts" and _mount_layout(spec) == _mount_layout(old):
            yield "shipped files" if _shipped_images(spec) != _shipped_images(old) else "mount options"
        elif field == "networks" and _network_layout(spec) == _network_layout(old):
            yield "DNS aliases"
        elif path == "labels":
            yield _LABEL_NAMES.get(change.partition(" ")[0], "labels")
        elif field == "env":
            yield f"environment ({change})"
        elif field not in ("force_update", "restarts") and not path.endswith(".platforms"):
            yield _FIELD_NAMES.get(field, field.removesuffix("_seconds").replace("_", " "))


def _mount_layout(spec: ServiceSpec) -> list[tuple[str, str]]:
    return [(mount.source.partition("@")[0], mount.target) for mount in mounts_of(spec.task_template)]


def _network_layout(spec: ServiceSpec) -> dict[str, object]:
    return {use.network_name: (use.options, use.port_map) for use in spec.task_template.networks}


def _shipped_images(spec: ServiceSpec) -> list[str]:
    mounts = mounts_of(spec.task_template)
    return [mount.source if mount.type is MountType.IMAGE else mount.merge_image for mount in mounts]
