"""Draft the release that returns a stack to an earlier one (pure)."""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from pyswarm.common.rules.releases import data_advice
from pyswarm.common.specs.start_dependencies import awaited_steps
from pyswarm.manager.core.operations.cluster_images import lost_images
from pyswarm.manager.core.operations.secret_rotation import base_name
from pyswarm.manager.core.operations.secrets import kind_of_payload
from pyswarm.manager.core.operations.stack_payloads import (
    earlier_contents,
    first_replaced,
    restore_payloads,
)
from pyswarm.manager.core.operations.stacks import plan_edit
from pyswarm.manager.core.releases import transitions
from pyswarm.manager.core.releases.history import (
    releases_of,
    replaced_since,
    require_release,
    require_stack,
    rollback_target,
    status_of,
)
from pyswarm.manager.core.releases.submission import Draft, check_stores_releases
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.releases import (
    DataWork,
    Release,
    Rollout,
    Stack,
)
from pyswarm.proto.model.spec import ServiceSpec


def draft_rollback(
    context: Context, name: str, number: int = 0, *, data: DataWork | None = None, forgotten_steps: Collection[str] = ()
) -> Draft:
    """Return to a release, by default the rollback target. It runs no one-time step, and removes what came later."""
    snapshot = context.snapshot
    stack = require_stack(snapshot, name)
    check_stores_releases(snapshot, name)
    if not (number := number or rollback_target(snapshot, stack)):
        raise _no_target_error(stack)
    target = require_release(snapshot, name, number)
    others = [
        release for release in releases_of(snapshot, name) if release.number > number or release.number == stack.current
    ]

    names, networks = [spec.name for spec in target.services], [spec.name for spec in target.networks]
    steps = awaited_steps(target.services) | transitions.unscheduled_jobs(target)
    steps |= set(status_of(stack, number).completed_services)
    rollout = Rollout(
        is_rollback=True,
        data=data or DataWork(),
        services=tuple(name for name in names if name not in steps),
        removed=tuple(
            sorted({spec.name for each in others for spec in each.services}.difference(names).union(forgotten_steps))
        ),
        networks=tuple(networks),
        removed_networks=tuple(sorted({spec.name for each in others for spec in each.networks}.difference(networks))),
    )
    replaced = replaced_since(stack, number)
    payloads = restore_payloads(snapshot, replaced, new_id=context.new_id)
    edit = replace(transitions.edit_of(snapshot, rollout, target, rollout.services), payloads=payloads)
    plan, changes = plan_edit(snapshot, edit, new_id=context.new_id, hooks=context.hooks)
    return Draft(
        release=Release("", stack=name, services=target.services, networks=target.networks),
        rollout=rollout,
        action=f"rollback to {number}",
        payloads=payloads,
        plan=plan,
        changes=changes,
        requested=edit.services,
        warnings=[*_rotation_warnings(snapshot, replaced), *_image_warnings(snapshot, edit.services)],
    )


def _rotation_warnings(snapshot: Snapshot, replaced: Sequence[str]) -> list[str]:
    """Name the secrets and configs that a rollback leaves, although the release had other content."""
    first = first_replaced(snapshot, replaced)
    return [
        f"{kind_of_payload(newest.spec)} {base_name(newest)} was rotated by hand since, and does not return to "
        "its content from before that"
        for newest, data in earlier_contents(snapshot, replaced)
        if data != first[newest.id].spec.data
    ]


def _image_warnings(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> list[str]:
    return [
        f"the cluster has lost that release's image {image}, so its tasks start only on a node that still has it cached"
        for image in lost_images(snapshot, specs)
    ]


def _no_target_error(stack: Stack) -> FailedPrecondition:
    has_restored = any(status.restored_release and status.stage for status in stack.history)
    others_text = "undone deploys and those taken back with their data" if has_restored else "undone deploys"

    has_failed = bool(stack.history) and stack.history[-1].failure is not None
    advice = data_advice(stack.id, stack.history[-1]) if has_failed else ""
    return FailedPrecondition(
        f"stack {stack.id} was deployed only once, apart from {others_text}: there is nothing to roll back to",
        remedy=f"To change the stack, correct its file and deploy it again.\n{advice}".rstrip(),
    )
