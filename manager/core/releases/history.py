"""Keep a stack's history: find its releases, choose the one to roll back to, and drop the old ones (pure)."""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.storage.image_mounts import service_without_seeds, without_seeds
from pyswarm.manager.core.operations.stack_payloads import first_replaced
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import NotFound, OutOfSequence
from pyswarm.proto.model.releases import Phase, Release, ReleaseStatus, Stack, release_id

RELEASES_KEPT: Final = 10
"""The current release and the rollback target stay too, however many have failed since."""


def require_stack(snapshot: Snapshot, name: str) -> Stack:
    stack = snapshot.stack(name)
    if stack is None and snapshot.services_of_stack(name):
        return Stack(name)  # Docker's client deploys service by service
    if stack is None:
        raise NotFound(f"no such stack: {name}", remedy="`pyswarm stack ls` lists them.")
    return stack


def require_release(snapshot: Snapshot, stack: str, number: int) -> Release:
    release = snapshot.find(Release, release_id(stack, number))
    if release is None:
        raise NotFound(
            f"stack {stack} has no release {number}" if number else f"stack {stack} has no release",
            remedy=f"`pyswarm stack history {stack}` lists those that are kept.",
        )
    return release


def status_of(stack: Stack, number: int) -> ReleaseStatus:
    status = stack.status_of(number)
    assert status is not None
    return status


def with_status(stack: Stack, number: int, **fields: object) -> Stack:
    history = (replace(status, **fields) if status.number == number else status for status in stack.history)
    return replace(stack, history=tuple(history))


def with_replaced_payloads(stack: Stack, ids: Sequence[str]) -> Stack:
    """The newest release notes them, whichever has replaced them, so that the history has them in their order."""
    newest = stack.history[-1]
    return with_status(stack, newest.number, replaced_payloads=(*newest.replaced_payloads, *ids))


def check_unchanged_since(snapshot: Snapshot, name: str, version: int) -> None:
    """Raise OutOfSequence if a release was submitted after this version of the store, unless it is 0."""
    stack = snapshot.stack(name)
    if version and stack is not None and stack.submitted_version > version:
        raise OutOfSequence(f"another command has deployed stack {name} in the meantime")


def replaced_since(stack: Stack, number: int) -> list[str]:
    """Return the ids of the versions of secrets and configs that later releases have replaced, the oldest first."""
    return [id for status in stack.history if status.number > number for id in status.replaced_payloads]


def rollback_target(snapshot: Snapshot, stack: Stack) -> int:
    """Return the newest earlier release that has worked and runs something else than the current one, or 0.

    Without one, a release that differs at all will do, and then one that was never seen to work. One that has
    ended between two stages will not: its later services have never run, and the steps that they need may not have.
    """
    if not stack.current:
        return 0
    current = require_release(snapshot, stack.id, stack.current)

    ranks = []
    for status in stack.history:
        was_applied = 0 < status.stage == status.stage_count
        if status.number >= stack.current or not was_applied or status.phase == Phase.UNDONE:
            continue
        if _was_taken_back_with_data(stack, status.number):
            continue
        release = require_release(snapshot, stack.id, status.number)
        has_other_payloads = _has_other_payloads(snapshot, stack, status.number)
        if has_other_payloads or not has_same_content(release, current):
            runs_other = has_other_payloads or _programs(release) != _programs(current)
            ranks.append((status.has_worked, runs_other, status.number))
    return max(ranks)[-1] if ranks else 0


def has_same_content(one: Release, other: Release) -> bool:
    """The order of services and networks does not count, nor do the seeds, which are dropped once they are used."""

    def content(release: Release) -> tuple[object, ...]:
        services = {spec.name: service_without_seeds(spec) for spec in release.services}
        return services, {spec.name: spec for spec in release.networks}

    return content(one) == content(other)


def without_old_releases(snapshot: Snapshot, stack: Stack) -> tuple[Stack, list[Change]]:
    """Make room for one more release."""
    old = stack.history[: 1 - RELEASES_KEPT]
    if not old:
        return stack, []
    needed = {stack.current, rollback_target(snapshot, stack)}
    needed.update(each.number for each in (stack.baseline, stack.rollout) if each is not None)
    dropped = {status.number for status in old} - needed

    history: list[ReleaseStatus] = []
    inherited: list[str] = []
    for status in stack.history:
        if status.number not in dropped:
            history.append(replace(status, replaced_payloads=(*inherited, *status.replaced_payloads)))
            inherited = []
        elif history and status.has_worked:
            inherited += status.replaced_payloads  # a rollback to an older release that stays restores them

    deletes: list[Change] = [Delete("release", release_id(stack.id, number)) for number in sorted(dropped)]
    return replace(stack, history=tuple(history)), deletes


def write_stack(snapshot: Snapshot, stack: Stack) -> Sequence[Change]:
    stored = snapshot.stack(stack.id)
    if stored is None:
        return (Create(stack),)
    return () if stored == stack else (Update(stack),)


def releases_of(snapshot: Snapshot, stack: str) -> Iterable[Release]:
    return sorted(snapshot.found_by(Release, "stack", stack), key=lambda release: release.number)


def _was_taken_back_with_data(stack: Stack, number: int) -> bool:
    """Such a release would run on data from before its migrations, or convert it again without a restore point."""
    return any(status.stage and 0 < status.restored_release < number < status.number for status in stack.history)


def _has_other_payloads(snapshot: Snapshot, stack: Stack, number: int) -> bool:
    """Whether a release had a secret or config with other content than the newest version has."""
    versions = first_replaced(snapshot, replaced_since(stack, number))
    newest = {id: snapshot.secret(id) or snapshot.config(id) for id in versions}
    return any(payload is not None and payload.spec.data != versions[id].spec.data for id, payload in newest.items())


def _programs(release: Release) -> dict[str, object]:
    """Leave out what a deploy changes without replacing anything, such as replica counts and labels."""
    return {s.name: (without_seeds(s.task_template), s.endpoint_spec, s.schedule) for s in release.services}
