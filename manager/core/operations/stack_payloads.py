"""Plan the writes of a stack's secrets and configs during a deploy, a rollback or a removal (pure).

Their data is immutable. A deploy with new content is rejected, unless it asks to keep the stored content or to create
a new version (secret_rotation.py). A release records the versions that it replaced, so that a rollback restores them.
"""

from collections.abc import Iterable, Sequence

from msgspec import Struct

from pyswarm.common.specs.content_policy import REFUSE_CHANGES, ContentPolicy, is_kept_with_volumes
from pyswarm.manager.core.operations.payload_removal import unused_versions
from pyswarm.manager.core.operations.secret_rotation import next_version, versions_of
from pyswarm.manager.core.operations.secrets import kind_of_payload, new_payload, newest_payload, with_labels
from pyswarm.manager.core.references.payloads import Payload, version_number
from pyswarm.manager.store.changes import Change, Create, Delete, NewId, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument, Reason
from pyswarm.proto.model.objects import KEEP_WITH_VOLUMES_LABEL, STACK_LABEL, VERSION_LABEL, VERSION_OF_LABEL, Secret
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec


class PayloadStep(Struct, frozen=True):
    """`action` is created, updated or kept. `replaced` is the version that `payload` replaces."""

    payload: Payload
    action: str
    changes: tuple[Change, ...] = ()
    replaced: Payload | None = None


def apply_payloads(
    snapshot: Snapshot,
    specs: Sequence[SecretSpec | ConfigSpec],
    policy: ContentPolicy = REFUSE_CHANGES,
    *,
    new_id: NewId,
) -> list[PayloadStep]:
    """Return a step for each of a stack's secrets and configs that is new or differs from the stored one.

    Raises InvalidArgument if content has changed and the policy does not allow it, or another stack owns the object.
    """
    steps: list[PayloadStep] = []
    refused: list[SecretSpec | ConfigSpec] = []
    for spec in specs:
        stored = newest_payload(snapshot, spec)
        if stored is None:
            created = new_payload(spec, new_id())
            steps.append(PayloadStep(created, "created", (Create(created),)))
            continue
        relabelled = with_labels(stored, {**spec.labels, **_persistent_labels(stored)})
        relabel = (Update(relabelled),) if relabelled != stored else ()
        is_same_kind = stored.spec.template_driver == spec.template_driver
        is_same_owner = is_same_kind and stored.spec.labels.get(STACK_LABEL) == spec.labels.get(STACK_LABEL)
        if is_same_kind and stored.spec.data == spec.data:
            steps += [PayloadStep(stored, "updated", relabel)] if relabel else []
        elif is_same_owner and policy.keeps(spec):
            steps.append(PayloadStep(stored, "kept", relabel))
        elif is_same_owner and policy.rotates(spec):
            steps.append(_rotation(relabelled, spec.data, new_id))
        else:
            refused.append(spec)
    if refused:
        raise _immutable_error(refused)
    return steps


def restore_payloads(snapshot: Snapshot, replaced_ids: Sequence[str], *, new_id: NewId) -> list[PayloadStep]:
    """Return new versions with the content from before the releases that replaced these, given the oldest first."""
    contents = earlier_contents(snapshot, replaced_ids)
    return [_rotation(newest, data, new_id) for newest, data in contents if data != newest.spec.data]


def earlier_contents(snapshot: Snapshot, replaced_ids: Sequence[str]) -> list[tuple[Payload, bytes]]:
    """Return the newest version of each of these secrets and configs, and its content before they were replaced.

    The search does not go back beyond a rotation by hand: the content before that may have leaked.
    """
    contents: dict[str, tuple[Payload, bytes]] = {}
    for id in reversed(replaced_ids):
        old = snapshot.secret(id) or snapshot.config(id)
        if old is None:
            continue
        versions = versions_of(snapshot, old)
        newest, data = contents.setdefault(versions[-1].id, (versions[-1], versions[-1].spec.data))
        successor = next((item for item in versions if version_number(item) == version_number(old) + 1), None)
        if successor is not None and successor.spec.data == data:
            contents[newest.id] = newest, old.spec.data
    return list(contents.values())


def first_replaced(snapshot: Snapshot, replaced_ids: Sequence[str]) -> dict[str, Payload]:
    """Return the oldest of these versions of each secret and config, by the id of its newest version."""
    stored: Iterable[Payload | None] = (snapshot.secret(id) or snapshot.config(id) for id in reversed(replaced_ids))
    return {versions_of(snapshot, payload)[-1].id: payload for payload in stored if payload is not None}


def replaced_ids(steps: Iterable[PayloadStep]) -> tuple[str, ...]:
    return tuple(step.replaced.id for step in steps if step.replaced is not None)


def prune_replaced(snapshot: Snapshot, steps: Sequence[PayloadStep]) -> list[Change]:
    """Remove old versions that are no longer needed. `snapshot` must already include the whole deploy."""
    old = [p for step in steps if step.replaced is not None for p in versions_of(snapshot, step.payload)[:-1]]
    return [
        Delete("secret" if isinstance(p, Secret) else "config", p.id, p.version) for p in unused_versions(snapshot, old)
    ]


def outlives_stack(snapshot: Snapshot, payload: Payload) -> bool:
    """Whether a secret stays when its stack is removed, because the volumes that were set up with it stay too."""
    is_marked = isinstance(payload, Secret) and is_kept_with_volumes(payload.spec)
    return is_marked and versions_of(snapshot, payload)[-1].id == payload.id


def _rotation(newest: Payload, data: bytes, new_id: NewId) -> PayloadStep:
    created = next_version(newest, data, new_id())
    return PayloadStep(created, "updated", (Create(created),), replaced=newest)


def _persistent_labels(payload: Payload) -> dict[str, str]:
    """Return the labels that a deploy does not remove. Volumes stay when a deploy leaves out their workload."""
    persistent = (VERSION_OF_LABEL, VERSION_LABEL, KEEP_WITH_VOLUMES_LABEL)
    return {key: value for key, value in payload.spec.labels.items() if key in persistent}


def _immutable_error(specs: Sequence[SecretSpec | ConfigSpec]) -> InvalidArgument:
    kinds = [kind_of_payload(spec) for spec in specs]
    return InvalidArgument(
        "\n".join(
            f"{kind} {spec.name} exists with different content, and a {kind} is immutable"
            for kind, spec in zip(kinds, specs, strict=True)
        ),
        remedy=f"Make a new version, `pyswarm {kinds[0]} rotate {specs[0].name} FILE`, or give it a new name (`name:` "
        "in the stack file).",
        reason=Reason.SECRET_CHANGED if set(kinds) == {"secret"} else "",
    )
