"""Choose the generation of each anonymous volume and `VOLUME` (no I/O).

`up -V` deletes nothing: it mounts a volume whose name has the next number, such as `shop_db-data-0a1b2c3d.2-1`.
The names are the only record of that, so they work with any manager, and a rollback returns to the earlier volume.
"""

from collections.abc import Collection, Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.library.projects.deployed_mounts import DeployedMounts
from pyswarm.cli.library.projects.mounts.model import MountRow
from pyswarm.common.specs.storage.replica_volumes import REPLICA_VOLUME_NAME, first_generation
from pyswarm.proto.model.spec import ServiceSpec, map_mounts, mounts_of


class Generations(Struct, frozen=True):
    """`renewed` are the full names of the services that get new volumes."""

    deployed: DeployedMounts = DeployedMounts()
    renewed: Collection[str] = ()

    def apply(self, spec: ServiceSpec, volumes: Collection[str]) -> ServiceSpec:
        """Rename these `volumes` of the spec, which have the names of the first generation."""
        names = {name: self._current_name(name, is_renewed=spec.name in self.renewed) for name in volumes}
        return map_mounts(spec, lambda mount: replace(mount, source=names.get(mount.source, mount.source)))

    def warnings(self, specs: Sequence[ServiceSpec]) -> Iterator[str]:
        """After `down`, nothing tells which generation was in use: a renewal may have been rolled back."""
        mounted = [mount.source for mount in self.deployed.mounts]
        for spec in (spec for spec in specs if spec.name not in self.renewed):
            for mount in mounts_of(spec.task_template):
                if not _numbers(mount.source, mounted) and len(_numbers(mount.source, self.deployed.volumes)) > 1:
                    yield (
                        f"service {spec.name} gets the newest of several volumes for {mount.target}, {mount.source}. "
                        "To use an earlier one, mount it as an external volume."
                    )

    def _current_name(self, name: str, *, is_renewed: bool) -> str:
        mounted = _numbers(name, [mount.source for mount in self.deployed.mounts])
        existing = _numbers(name, self.deployed.volumes)
        number = max(mounted | existing, default=0) + 1 if is_renewed else max(mounted or existing, default=1)
        return name if number == 1 else REPLICA_VOLUME_NAME.sub(rf"\1.{number}\3", name)


def with_current_names(rows: Sequence[MountRow], specs: Sequence[ServiceSpec]) -> list[MountRow]:
    """Return the rows of the plan with the names that these specs mount."""
    names = {first_generation(mount.source): mount.source for spec in specs for mount in mounts_of(spec.task_template)}
    return [replace(row, name=names.get(row.name, row.name)) for row in rows]


def _numbers(name: str, others: Collection[str]) -> set[int]:
    """Return the generations of this volume that are among `others`, for any replica."""
    own, matches = REPLICA_VOLUME_NAME.fullmatch(name), map(REPLICA_VOLUME_NAME.fullmatch, others)
    return {int(match[2] or 1) for match in matches if own and match and match[1] == own[1]}
