"""The rules for operators' use of cluster images (pure).

A cluster image takes precedence over a registry's image of the same name. An operator may therefore write only names
of the form `STACK_NAME`, which have no registry or path, and which that stack then owns. A scoped user may read the
images of its own stacks, and those that an admin has stored without an owner.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from pyswarm.common.specs.refusals import Refusal
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import existing_stacks, is_reserved_stack
from pyswarm.manager.core.operations.cluster_images import current_image, images_named, stacks_in_name
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidReference
from pyswarm.proto.model.objects import ClusterImage, Service
from pyswarm.proto.model.spec import images_of

if TYPE_CHECKING:
    from pyswarm.manager.api.access.services import ServiceRules

_RENAME: Final = "Use another name, or ask an admin."


def is_foreign(rights: Rights, snapshot: Snapshot, text: str) -> bool:
    """Whether a reference selects another stack's cluster image, by name or by digest.

    A node gives a task its copy of such an image only for a pinned reference (`Image.is_private`). That covers image
    IDs, names that a service had before the image was stored, and copies that outlive the cluster's record.
    """
    if rights.scope is None:
        return False
    try:
        reference = parse_reference(text)
    except InvalidReference:
        return False  # validation reports it
    if _is_unreadable(rights, images_named(snapshot, text)):
        return True
    by_digest = snapshot.found_by(ClusterImage, "digest", reference.digest)
    if not _is_unreadable(rights, by_digest):
        return False
    # A stack may load a copy of a registry's image, which must not restrict the services that already run that one.
    is_loaded = not any(image.built_on for image in by_digest)
    templates = (service.spec.task_template for service in snapshot.services())
    return not (is_loaded and not stacks_in_name(reference) and any(text in images_of(t) for t in templates))


def owner_of(rights: Rights, snapshot: Snapshot, name: str, requested_stack: str) -> str:
    """Return the stack that will own a name that the caller writes, or "" for none. Raises InvalidReference."""
    stacks = stacks_in_name(parse_reference(name))
    if requested_stack:
        return requested_stack if requested_stack in stacks else ""
    if (current := current_image(snapshot, name)) is not None:
        return current.stack
    stacks, existing = [stack for stack in stacks if rights.has_stack(stack)], existing_stacks(snapshot)
    longest_existing = next((stack for stack in reversed(stacks) if stack in existing), "")
    return longest_existing or ("" if rights.is_admin else next(iter(stacks), ""))


def write_refusals(
    rights: Rights, snapshot: Snapshot, services: "ServiceRules", *, name: str, stack: str
) -> Iterator[Refusal]:
    """Yield the reason why an operator may not point a normalized name at a new image that `stack` owns."""
    if not (stack and rights.has_stack(stack) and stack in stacks_in_name(parse_reference(name))):
        own = f"one of your stacks ({', '.join(rights.scope.stacks)})" if rights.scope else "a stack"
        message = f"an operator may store only images named STACK_NAME, without a registry or path, for {own}"
        yield Refusal("image", name, "", message, "Rename the image, or ask an admin to store it for everyone.")
    elif (current := current_image(snapshot, name)) is not None and current.stack != stack:
        yield Refusal("image", name, "", "an admin or another stack has stored an image with this name", _RENAME)
    elif snapshot.stack(stack) is None and is_reserved_stack(snapshot, stack):
        yield Refusal("image", name, "", f"the names of stack {stack} would overlap those of a user's scope", _RENAME)
    elif any(
        # Its next deploy would give this image the service's access, or replace the registry's image that it uses.
        (service.stack != stack and (current is None or not rights.can_see(service)))
        or any(services.change_refusals(service))
        for service in snapshot.services()
        if _uses_name(service, name)
    ):
        message = f"a service outside stack {stack}, or one that only an admin may change, uses this name"
        yield Refusal("image", name, "", message, _RENAME)


def _is_unreadable(rights: Rights, images: Collection[ClusterImage]) -> bool:
    return bool(images) and not any(map(rights.can_read_image, images))


def _uses_name(service: Service, name: str) -> bool:
    repository = name.partition(":")[0]
    for image in images_of(service.spec.task_template):
        with suppress(InvalidReference):
            if repository in image and parse_reference(image).familiar.partition("@")[0] == name:
                return True
    return False
