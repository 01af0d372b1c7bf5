"""Refuse to remove a volume's driver or options, because the nodes would go on using them (pure).

As in Docker, a mount without options gets the node's volume of that name, whatever storage that stands for. Options
that are changed, rather than removed, are applied by the node.
"""

from pyswarm.common.specs.storage.volume_options import LOCAL, is_cluster_mount, is_named_volume
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import Mount, ServiceSpec, mounts_of
from pyswarm.proto.model.states import UpdateState


def check_keeps_volume_options(service: Service, spec: ServiceSpec) -> None:
    """Raise FailedPrecondition if `spec` mounts without options a volume that the service mounts with them."""
    removed = _with_options(service.spec) & _without_options(spec)
    if service.previous_spec is not None and service.update_status.state is not UpdateState.COMPLETED:
        removed -= _without_options(service.previous_spec)  # this takes back an update that has failed
    if removed:
        raise FailedPrecondition(
            f"service {spec.name}: the driver or driver_opts of volume {', '.join(sorted(removed))} cannot be removed: "
            "the nodes would go on mounting the old storage under that name",
            remedy="Give the volume another name. It starts empty, and the old storage keeps its data. "
            "To copy the data, mount both volumes once. To stay on the old storage, keep the options.",
        )


def _with_options(spec: ServiceSpec) -> set[str]:
    return {mount.source for mount in _named_mounts(spec) if _has_options(mount) and not is_cluster_mount(mount)}


def _without_options(spec: ServiceSpec) -> set[str]:
    """One mount with options is enough, also if the service has others of that volume."""
    mounts = _named_mounts(spec)
    return {mount.source for mount in mounts} - {mount.source for mount in mounts if _has_options(mount)}


def _named_mounts(spec: ServiceSpec) -> list[Mount]:
    return list(filter(is_named_volume, mounts_of(spec.task_template)))


def _has_options(mount: Mount) -> bool:
    return mount.volume is not None and (mount.volume.driver not in ("", LOCAL) or bool(mount.volume.options))
