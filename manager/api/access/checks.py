"""The checks that the API applies to a caller's requests and plans (pure).

Root and admins pass them all.
"""

from collections.abc import Iterable, Sequence

from pyswarm.common.specs.refusals import Refusal, raise_refusals
from pyswarm.manager.api.access.managed_objects import dns_secret_names
from pyswarm.manager.api.access.requests import Spec, request_refusals
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.services import ServiceRules
from pyswarm.manager.api.access.writes import PlanCheck
from pyswarm.manager.core.ownership.volume_names import VolumeUse
from pyswarm.manager.core.tasks.managed_objects import check_unmanaged
from pyswarm.manager.core.volumes.copies import revertible_ids
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import STACK_LABEL, Config, Secret
from pyswarm.proto.model.releases import Baseline
from pyswarm.proto.model.volumes import ManagedVolume


def authorize(rights: Rights, snapshot: Snapshot, changes: Sequence[Change]) -> None:
    """Raise PermissionDenied, with all reasons, unless the caller may make every one of these changes."""
    if not rights.is_admin:
        check = PlanCheck(rights, snapshot, changes)
        raise_refusals(refusal for change in changes for refusal in check.refusals(change))


def permitted(rights: Rights, snapshot: Snapshot, changes: Sequence[Change]) -> Sequence[Change]:
    """Filter independent changes down to those that the caller may make. Used by commands that act on everything."""
    if rights.is_admin:
        return changes
    check = PlanCheck(rights, snapshot, changes)
    return [change for change in changes if next(check.refusals(change), None) is None]


def check_request(rights: Rights, snapshot: Snapshot, specs: Sequence[Spec]) -> None:
    """Raise PermissionDenied if valid specs name anything outside the caller's scope."""
    if rights.scope is not None:
        raise_refusals(request_refusals(rights, snapshot, specs))


def check_may_compare(rights: Rights, snapshot: Snapshot, secrets: Iterable[Secret | Config], *, stack: str) -> None:
    """Raise PermissionDenied if comparing a request's content with these stored secrets would confirm a guess.

    Equal content needs no write, so `authorize` alone would not refuse it. The secrets of `stack`, which the caller is
    deploying, are exempt if a service may mount them: the caller can read them that way, and must be able to deploy a
    stack whose elevated services are unchanged.
    """
    dns_ids = {version.id for name in dns_secret_names(snapshot) for version in snapshot.secrets_named(name)}
    changes = []
    for secret in secrets:
        check_unmanaged(secret)
        if not stack or secret.spec.labels.get(STACK_LABEL) != stack or secret.id in dns_ids:
            changes.append(Update(secret))
    if changes:
        authorize(rights, snapshot, changes)


def check_may_force_undo(rights: Rights, snapshot: Snapshot, baseline: Baseline | None) -> None:
    """Raise PermissionDenied if an undo would restore a spec that the caller may not write. The leader writes it."""
    if rights.is_admin or baseline is None:
        return
    rules = ServiceRules(rights, snapshot)
    specs = (former.spec for former in baseline.services if former.spec is not None)
    raise_refusals(
        cause._replace(
            message=f"an undo of the last release would restore a spec in which {cause.message}",
            remedy="Wait if that release is still under way. Otherwise use `pyswarm stack deploy`, or ask an admin.",
        )
        for spec in specs
        for cause in rules.restrictions(spec)[:1]
    )


def check_may_write_volume(rights: Rights, snapshot: Snapshot, name: str) -> None:
    """Raise PermissionDenied unless the caller could mount this volume for writing."""
    use = VolumeUse(name, "", read_only=False)
    if not rights.is_admin and (reason := ServiceRules(rights, snapshot).volumes.mount_refusal(use)):
        raise_refusals([Refusal("volume", name, "", reason, "Ask an admin to deploy this folder.")])


def check_may_back_up(rights: Rights, snapshot: Snapshot, name: str) -> None:
    """Raise PermissionDenied before the volume is looked up, whose errors would tell about other stacks."""
    if not rights.is_admin:
        raise_refusals(PlanCheck(rights, snapshot, ()).backup_refusals(name))


def check_backup_options(rights: Rights, *, target: str, is_live: bool = False) -> None:
    """Where backups go and how they are made is an admin's choice, as it is for scheduled ones."""
    if not rights.is_admin and (target or is_live):
        raise PermissionDenied(
            "only an admin may choose a backup's target, or make a live backup",
            remedy="Leave that out, and each volume goes to its own target.",
        )


def check_may_manage_copies(rights: Rights, snapshot: Snapshot, name: str, copy_id: str = "") -> None:
    """Raise PermissionDenied unless the caller may handle this retained copy, or without an id all of the volume's."""
    has_all = rights.is_admin or rights.has_folder_volume(snapshot, name)
    if not has_all and not _may_revert_to(rights, snapshot, name, copy_id):
        message = "only an admin may restore or discard the data of a volume that is not a folder of your projects"
        remedy = "Ask an admin. Whoever may roll a stack back with its data may also handle what that has set aside."
        raise_refusals([Refusal("volume", name, "", message, remedy)])
    check_may_write_volume(rights, snapshot, name)


def _may_revert_to(rights: Rights, snapshot: Snapshot, name: str, copy_id: str) -> bool:
    ids = (id for volume in snapshot.found_by(ManagedVolume, "volume", name) for id in revertible_ids(volume))
    is_revertible = bool(copy_id) and any(id.startswith(copy_id) for id in ids)
    return is_revertible and PlanCheck(rights, snapshot, ()).may_revert_volume(name)


def check_stack_request(rights: Rights, stack: str) -> None:
    """Raise PermissionDenied for a deploy of a stack outside the caller's scope."""
    if rights.scope is not None and not rights.scope.has_stack(stack):
        remedy = "Deploy one of those, or ask an admin: `pyswarm user update --stack`."
        message = f"not one of your stacks ({', '.join(rights.scope.stacks)})"
        raise_refusals([Refusal("stack", stack, "", message, remedy)])
