"""Which volumes an operator may mount (pure). manager/core/ownership finds their owners and users.

A volume may be a host directory, or hold a service's secrets or the programs that it runs. Whoever mounts it therefore
gains the access of its other users.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import cache, cached_property
from typing import Final, NamedTuple

from pyswarm.common.specs.refusals import Refusal
from pyswarm.common.template.placeholders import is_template
from pyswarm.manager.api.access.elevation import elevations
from pyswarm.manager.api.access.scope import Scope, existing_stacks
from pyswarm.manager.core.allocator.network_usage import may_still_run
from pyswarm.manager.core.ownership.dependents import Dependents
from pyswarm.manager.core.ownership.references import Dependent, Need
from pyswarm.manager.core.ownership.volume_names import VolumeUse, volumes_used
from pyswarm.manager.core.ownership.volume_owners import known_names, owning_stacks, possible_stacks, recorded_owners
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec

_REMEDY: Final = "Use a volume of another name, or ask an admin to deploy this mount."


class _MountingService(NamedTuple):
    dependent: Dependent
    spec: ServiceSpec
    use: VolumeUse


class VolumeRules:
    """The rules for one operator and one snapshot. `is_restricted` is true for dependents that only admins may edit."""

    def __init__(
        self,
        scope: Scope | None,
        snapshot: Snapshot,
        dependents: Dependents,
        is_restricted: Callable[[Dependent], bool],
    ) -> None:
        self._scope = scope
        self._snapshot = snapshot
        self._dependents = dependents
        self._is_restricted = is_restricted
        self.mount_refusal = cache(self._find_mount_refusal)

    def new_mount_refusals(self, old: Service | None, spec: ServiceSpec) -> Iterator[Refusal]:
        """Yield the refusals for the mounts that `spec` adds to a service."""
        mounted: defaultdict[str, list[VolumeUse]] = defaultdict(list)
        for volume in volumes_used(old.spec) if old is not None else ():
            mounted[volume.name].append(volume)
        for volume in volumes_used(spec):
            is_new = not any(use.covers(volume) for use in mounted[volume.name])
            if is_new and (reason := self.mount_refusal(volume)):
                yield Refusal("service", spec.name, "mounts", reason, _REMEDY)

    def _find_mount_refusal(self, volume: VolumeUse) -> str:
        if any(volume.may_be(prefix) for prefix in self._colliding_prefixes):
            return f"the name of volume {volume.name} also belongs to another stack"
        users = list(self._users(volume))
        # An admin shares a volume by mounting it in a service that the operator controls.
        if not is_template(volume.name) and self._has_mount(users, volume, Need.NOW):
            return ""
        for user in users:
            if self._is_restricted(user.dependent) and (description := self._describe(user, volume)):
                return f"{description} uses the volume {volume.name}, so mounting it needs an admin"
        return "" if self._scope is None else self._ownership_refusal(self._scope, volume, users)

    def _users(self, volume: VolumeUse) -> Iterator[_MountingService]:
        for dependent, use in self._dependents.of_volume(volume):
            tasks = self._dependents.tasks_of(dependent)
            if dependent.spec is not None and (not tasks or any(may_still_run(self._snapshot, t) for t in tasks)):
                yield _MountingService(dependent, dependent.spec, use)

    def _has_mount(self, users: Sequence[_MountingService], volume: VolumeUse, need: Need) -> bool:
        """Whether a spec that the operator controls gives all the access of this mount."""
        return any(
            user.dependent.need is need and user.use.covers(volume) and not self._is_restricted(user.dependent)
            for user in users
        )

    def _describe(self, user: _MountingService, volume: VolumeUse) -> str:
        """Describe a restricted user of the volume; "" if that user does not block the operator's mount."""
        scope = self._scope
        if scope is None or elevations(user.spec):
            return "an elevated service"
        if scope.has_dependent(self._snapshot, user.dependent):
            return f"the restricted service {user.spec.name}"
        if not scope.has_name(user.use.prefix):
            return ""  # its name is a template such as {{.Node.Hostname}}, which would match every volume
        # A backup service must not keep a stack from being removed and deployed again.
        owners = recorded_owners(self._snapshot, volume.name)
        is_guest = bool(owners) and all(
            scope.has_stack(owner.stack) and (user.spec.name in owner.guests or user.dependent.need is Need.ROLLBACK)
            for owner in owners
        )
        return "" if is_guest else "a service outside your stacks"

    def _ownership_refusal(self, scope: Scope, volume: VolumeUse, users: Sequence[_MountingService]) -> str:
        names = [volume.name]
        if "{{" in volume.name:
            names += (use.name for use in self._known_volumes if use.may_be(volume))
        for name in names:
            owners = owning_stacks(self._snapshot, name)
            if not all(map(scope.has_stack, owners)):
                return f"volume {volume.name} does not belong to your stacks"
            is_unclear = not owners and not all(map(scope.has_stack, possible_stacks(self._snapshot, name)))
            if is_unclear and not self._has_mount(users, volume, Need.ROLLBACK):
                return f"volume {volume.name} has data without a recorded owner, which may be another stack's"
        return ""

    @cached_property
    def _known_volumes(self) -> list[VolumeUse]:
        return [VolumeUse(name, "", read_only=False) for name in sorted(known_names(self._snapshot))]

    @cached_property
    def _colliding_prefixes(self) -> list[VolumeUse]:
        """Return the volume name patterns of colliding stacks. Root can create those with Docker's CLI, unchecked."""
        scope = self._scope
        stacks = filter(scope.collides_with, existing_stacks(self._snapshot)) if scope is not None else ()
        return [VolumeUse(stack + "_{{}}", "", read_only=False) for stack in stacks]
