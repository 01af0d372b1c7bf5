"""The features of a manager that is not running, and the core's planners with their hooks, as the API calls them."""

from collections.abc import Sequence
from dataclasses import fields
from functools import partial
from typing import Any
from unittest.mock import MagicMock

from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.operations import secret_rotation, services
from pyswarm.manager.core.operations.stacks import DeployOptions, StackDecision, edit_for_deploy, plan_edit
from pyswarm.manager.core.orchestrator.updates import rolling_update
from pyswarm.manager.core.releases.baseline import undo_edit
from pyswarm.manager.core.releases.rollback import draft_rollback
from pyswarm.manager.core.releases.submission import Author, Draft, draft_deploy, submit
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.features.catalogue import all_features
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.store.changes import NewId
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.releases import Release, ReleaseOptions, ReleaseStatus, Stack, release_id
from pyswarm.proto.model.spec import ServiceSpec

PARTS = ManagerParts(**{field.name: MagicMock() for field in fields(ManagerParts)})
FEATURES = all_features(PARTS)
"""Only the hooks work. The loops and servicers have no store."""

SIMULATE_STEPS = [feature.simulate for feature in FEATURES if feature.simulate]

_SWARM = ReleaseOptions()

create_service = partial(services.create_service, hooks=FEATURES)
update_service = partial(services.update_service, hooks=FEATURES)
rotate_payload = partial(secret_rotation.rotate_payload, hooks=FEATURES)
start_rollback = partial(rolling_update.start_rollback, hooks=FEATURES)


def apply_stack(
    snapshot: Snapshot,
    name: str,
    specs: Sequence[ServiceSpec],
    *,
    new_id: NewId,
    hooks: Sequence[Hooks] = FEATURES,
    release: ReleaseOptions = _SWARM,
    now: float = 0.0,
    **request: Any,
) -> StackDecision:
    """Submit a release. Under Swarm's policy, that applies all of it."""
    context = Context(snapshot, now=now, new_id=new_id, hooks=hooks)
    edit = edit_for_deploy(snapshot, name, specs, new_id=new_id, **request)
    retained = request.get("options", DeployOptions()).retained_services
    return _submit(context, draft_deploy(context, edit, release, retained=retained))


def rollback_stack(
    snapshot: Snapshot, name: str, *, new_id: NewId, to: int = 0, now: float = 0.0, hooks: Sequence[Hooks] = FEATURES
) -> StackDecision:
    context = Context(snapshot, now=now, new_id=new_id, hooks=hooks)
    return _submit(context, draft_rollback(context, name, to))


def undo_stack(snapshot: Snapshot, name: str, *, new_id: NewId) -> StackDecision:
    """Return what the undo of the release under way writes to the stack's services, secrets and networks."""
    edit = undo_edit(snapshot, snapshot.stack(name), new_id=new_id, hooks=FEATURES)
    return plan_edit(snapshot, edit, new_id=new_id, hooks=FEATURES)


def released_stack(name: str, *contents: Sequence[ServiceSpec]) -> list[Stack | Release]:
    """Return the records of a stack whose releases have these services, and have all succeeded."""
    numbered = list(enumerate(contents, start=1))
    history = (
        ReleaseStatus(number, phase="succeeded", stage=1, stage_count=1, has_worked=True) for number, _ in numbered
    )
    releases = (Release(release_id(name, n), stack=name, number=n, services=tuple(specs)) for n, specs in numbered)
    return [Stack(name, history=tuple(history), current=len(contents)), *releases]


def _submit(context: Context, draft: Draft) -> StackDecision:
    submission = submit(context, draft, Author("root"))
    return submission.plan, tuple(submission.changes)
