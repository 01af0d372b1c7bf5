"""Warn that a service's anonymous volumes start empty in each task (pure). Under Compose they outlive a restart."""

from collections.abc import Iterator

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.spec import ServiceSpec, mounts_of
from pyswarm.proto.model.states import MountType


def anonymous_volume_warnings(snapshot: Snapshot, spec: ServiceSpec) -> Iterator[str]:
    """Yield the warning, if any. Jobs are exempt, because they do not expect the data of their last run."""
    targets = [] if spec.mode.is_job else _anonymous_targets(spec)
    if not targets:
        return
    subject = "the anonymous volumes at {} are" if targets[1:] else "the anonymous volume at {} is"
    remedy = f"give the volume a name, as in NAME:{targets[0]} or source=NAME"
    deployed = snapshot.service_by_name(spec.name)
    if deployed is not None and (in_use := [path for path in _anonymous_targets(deployed.spec) if path in targets]):
        remedy = f"save it with `pyswarm service cp {spec.name}:{in_use[0]} DIRECTORY`, then {remedy}"
    yield (
        f"service {spec.name}: {subject.format(', '.join(targets))} deleted with the task, so each restart or update "
        f"starts empty. To keep the data, {remedy}. For temporary files, use the mount type task."
    )


def _anonymous_targets(spec: ServiceSpec) -> list[str]:
    """Skip volumes with a `device` option: they are backed by persistent storage or by an intentional tmpfs."""
    targets = (
        mount.target
        for mount in mounts_of(spec.task_template)
        if mount.type is MountType.VOLUME and not mount.source and not mount.read_only
        if mount.volume is None or "device" not in mount.volume.options
        if not _holds_dependencies(mount.target, spec)
    )
    return list(dict.fromkeys(targets))


def _holds_dependencies(target: str, spec: ServiceSpec) -> bool:
    """Whether a volume shows the image's dependencies next to shipped code. With a name it would keep stale ones."""
    shipped = [mount.target for mount in mounts_of(spec.task_template) if mount.type is MountType.IMAGE]
    return any(target.startswith(f"{parent}/") or target.endswith("/node_modules") for parent in shipped)
