"""Turn each stack's stored deployments into releases, so that it keeps its rollback targets (pure)."""

from collections.abc import Iterator

import msgspec

from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.releases import Phase, Release, ReleaseStatus, Stack, release_id


def store_releases(snapshot: Snapshot) -> Iterator[Change]:
    for stack in _unconverted(snapshot):
        yield from (Create(release) for release in _releases_of(stack) if snapshot.find(Release, release.id) is None)


def store_histories(snapshot: Snapshot) -> Iterator[Change]:
    """This drops the deployments, so it comes after `store_releases`."""
    for stack in _unconverted(snapshot):
        history = tuple(_status_of(stack, release) for release in _releases_of(stack))
        yield Update(
            Stack(stack.id, stack.version, stack.created_at, stack.updated_at, history=history, current=stack.deploys)
        )


def _unconverted(snapshot: Snapshot) -> list[Stack]:
    return [stack for stack in snapshot.stacks() if not stack.history]


def _releases_of(stack: Stack) -> list[Release]:
    contents = {
        stack.deploys - 1: (stack.previous, stack.previous_networks),
        stack.deploys: (stack.services, stack.networks),
    }
    if stack.earlier is not None and stack.earlier.services:
        contents[stack.deploys - 2] = (stack.earlier.services, stack.earlier.networks)
    return [
        Release(release_id(stack.id, number), stack=stack.id, number=number, services=services, networks=networks)
        for number, (services, networks) in sorted(contents.items())
        if number > 0
    ]


def _status_of(stack: Stack, release: Release) -> ReleaseStatus:
    """Nothing has recorded who deployed, how that ended, or when the older deployments were made."""
    is_current = release.number == stack.deploys
    replaced = {stack.deploys: stack.replaced_payloads}
    if stack.earlier is not None:
        replaced[stack.deploys - 1] = stack.earlier.replaced_payloads  # it holds what the previous deployment replaced
    return ReleaseStatus(
        number=release.number,
        submitted_at=stack.updated_at if is_current else 0.0,
        action="deploy",
        phase=Phase.SUCCEEDED.value,
        stage=1,
        stage_count=1,
        has_worked=True,
        replaced_payloads=replaced.get(release.number, ()),
        size_bytes=len(msgspec.msgpack.encode((release.services, release.networks))),
    )
