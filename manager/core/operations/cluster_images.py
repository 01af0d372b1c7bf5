"""Images stored in the cluster itself: push, choose and replace their holders, and remove them (pure).

`keepers` are the nodes assigned to hold an image; `holders` are those of them that have confirmed it. An assigned node
that is down gets a replacement at once, but stays assigned until enough others have the image, because it may have the
only copy. A node that is up but does not fetch the image in time also gets a replacement, and keeps trying. The first
three nodes that have the image remain assigned. A node that is short of space gets no spare copy, and gives up the one
that it has once two others hold the image.
"""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.specs.storage.image_mounts import service_without_seeds, without_seeds
from pyswarm.common.values.image_reference import (
    DEFAULT_REGISTRY,
    ImageReference,
    parse_reference,
    pinned,
    without_digest,
)
from pyswarm.manager.core.tasks.conditions import is_short_of_space
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.revisions import active_fallback_revision, revisions_in_use
from pyswarm.manager.store.changes import Change, Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidReference, NotFound
from pyswarm.proto.model.objects import ClusterImage, Node, Revision, Service
from pyswarm.proto.model.releases import Release
from pyswarm.proto.model.resources import oci_architecture
from pyswarm.proto.model.spec import ServiceSpec, images_of
from pyswarm.proto.model.states import Availability

IMAGE_REPLICAS: Final = 3
_REPLICAS_WHEN_SHORT: Final = 2
ASSIGNED_NODES_MAX: Final = 12
"""If this many nodes cannot fetch an image, the problem is with the nodes that serve it."""
FETCH_SECONDS: Final = 30.0
"""How long assigned nodes have to fetch an image after its last change, plus a second for each megabyte."""
UNTAGGED_RETENTION_SECONDS: Final = 600.0
"""A tag's previous image is retained at least this long: a service that uses it may be about to be written."""
SUPERSEDED_RETENTION_SECONDS: Final = 60.0
"""The same for the images before that one, so that a burst of deploys cannot fill the holders' disks."""
ORPHAN_RETENTION_SECONDS: Final = 30 * 86400.0
"""How long the images that `up` built outlast their stack, so that an `up` after a `down` need not build them."""
_ARCHITECTURE_LENGTH_MAX: Final = 32


class BuildOrigin(NamedTuple):
    """The fields of `ClusterImage` that a build or load through a manager sets."""

    stack: str = ""
    inputs_digest: str = ""
    built_on: str = ""


def name_of(text: str) -> str:
    """Return the normalized NAME:TAG under which the cluster stores an image. Raises InvalidReference."""
    reference = parse_reference(text)
    if reference.digest:
        raise InvalidReference(
            f"cannot push to {text}: the name contains a digest", remedy="Specify the image by its tag."
        )
    return reference.familiar


def images_named(snapshot: Snapshot, text: str) -> tuple[ClusterImage, ...]:
    """Return a name's current and former images, or only the one with its digest. Raises InvalidReference."""
    reference = parse_reference(text)
    images = snapshot.found_by(ClusterImage, "base", replace(reference, digest="").familiar)
    return tuple(image for image in images if reference.digest in ("", image.digest))


def current_image(snapshot: Snapshot, text: str) -> ClusterImage | None:
    """Return the image that a name points to. Raises InvalidReference."""
    return next((image for image in images_named(snapshot, text) if not image.former_since), None)


def is_cluster_only(snapshot: Snapshot, text: str) -> bool:
    """Whether no registry may be asked for a reference: it pins a cluster image, or the cluster built that tag.

    A pinned name of the form `STACK_NAME` is one that `up` has built, even if that image is gone.
    """
    try:
        reference = parse_reference(text)
    except InvalidReference:
        return False  # the node reports it
    if not reference.digest:
        return any(image.built_on for image in images_named(snapshot, text))
    if any(snapshot.stack(name) is not None for name in stacks_in_name(reference)):
        return True
    images = snapshot.found_by(ClusterImage, "digest", reference.digest)
    return any(parse_reference(image.name).name == reference.name for image in images)


def stacks_in_name(reference: ImageReference) -> list[str]:
    """Return the stacks for which a name has the form `STACK_NAME`, shortest first."""
    name = reference.repository.removeprefix("library/")
    if reference.registry != DEFAULT_REGISTRY or "/" in name:
        return []
    return [name[:position] for position, character in enumerate(name) if character == "_"]


def may_be_in_registry(images: Iterable[ClusterImage]) -> bool:
    """Whether a registry may have what these records describe: none of them was built or loaded."""
    return not any(image.has_no_registry or image.built_on or image.stack for image in images)


def needed_images(snapshot: Snapshot) -> list[ClusterImage]:
    """Return the images that services or their rollbacks need, the current ones first."""
    used = _images_in_use(snapshot, with_rollbacks=True) if snapshot.count("image") else {}
    pins = {text.partition("@")[2] for text in used}
    return sorted(
        (image for image in snapshot.all(ClusterImage) if image.digest in pins), key=attrgetter("former_since")
    )


def lost_rollback_images(snapshot: Snapshot) -> set[str]:
    """Return the ids of the images that no node holds, not even one that is down, and that no service runs."""
    unheld = [image for image in snapshot.all(ClusterImage) if not any(map(snapshot.node, image.holders))]
    used = _images_in_use(snapshot, with_rollbacks=False) if unheld else {}
    pins = {text.partition("@")[2] for text in used}
    return {image.id for image in unheld if image.digest not in pins}


def lost_images(snapshot: Snapshot, specs: Iterable[ServiceSpec]) -> tuple[str, ...]:
    """Return the names of these services' images that only the cluster had, and that no node stores any more."""
    images = {image for spec in specs for image in images_of(without_seeds(spec.task_template))}
    lost = set()
    for image in images:
        if "@" in image and is_cluster_only(snapshot, image):
            records = snapshot.found_by(ClusterImage, "digest", parse_reference(image).digest)
            if not any(snapshot.node(holder) for record in records for holder in record.holders):
                lost.add(without_digest(image))
    return tuple(sorted(lost))


def push_image(
    snapshot: Snapshot,
    name: str,
    digest: str,
    *,
    size_bytes: int,
    node_id: str,
    now: float,
    serving: Collection[str],
    architecture: str = "",
    origin: BuildOrigin | None = None,
    is_own: bool = False,
) -> Plan:
    """Point a name at an image that a node has. Its other holders are chosen from the nodes in `serving`.

    Without an `origin`, the name stays with the stack that owns it. Raises InvalidReference, NotFound.
    """
    name = name_of(name)
    id = pinned(name, digest)
    parse_reference(id)
    if snapshot.node(node_id) is None:
        raise NotFound(f"no such node: {node_id}", remedy="Push the image on a manager of this cluster.")
    existing = snapshot.find(ClusterImage, id)
    image = existing or ClusterImage(id, name=name, digest=digest, size_bytes=size_bytes)
    has_no_registry = image.has_no_registry or is_own or origin is not None
    if origin is None:
        origin = BuildOrigin((current_image(snapshot, name) or image).stack, image.inputs_digest, image.built_on)
    image = replace(
        image,
        **origin._asdict(),
        keepers=_with_id(image.keepers, node_id),
        holders=_with_id(image.holders, node_id),
        pushed_at=now,
        former_since=0.0,
        orphaned_since=0.0,
        has_no_registry=has_no_registry,
        architecture=architecture[:_ARCHITECTURE_LENGTH_MAX],
    )
    image = _with_assigned_nodes(snapshot, image, _node_chooser(snapshot, serving))
    changes: list[Change] = [Create(image) if existing is None else Update(image)]
    others = [other for other in images_named(snapshot, name) if other.id != id and not other.former_since]
    changes += [Update(replace(other, former_since=now)) for other in others]
    return Plan(tuple(changes), why=f"{name} was pushed to the cluster")


def check_all_nodes_support(snapshot: Snapshot, architecture: str) -> None:
    """Raise FailedPrecondition if a node could not run the image. Engine nodes do not count: they get no such task."""
    for node in filter(is_up, snapshot.nodes()):
        if node.description.runtime:
            continue
        node_arch = node.description.platform.architecture
        if node_arch and architecture and oci_architecture(node_arch) != architecture:
            raise FailedPrecondition(
                f"the image is made for {architecture}, and {node.description.hostname} is {node_arch}",
                remedy="`pyswarm image push --cluster` pushes it anyway.",
            )


def confirm_image(snapshot: Snapshot, digest: str, node_id: str, *, has_it: bool) -> Plan:
    """Record whether an assigned node has the image. A report from any other node changes nothing."""
    changes = [
        Update(replace(image, holders=(_with_id if has_it else _without_id)(image.holders, node_id)))
        for image in snapshot.found_by(ClusterImage, "node", node_id)
        if image.digest == digest and (node_id in image.holders) != has_it
    ]
    return Plan(tuple(changes), why="an image holder has reported on its image")


def remove_images(snapshot: Snapshot, text: str, visible: Collection[ClusterImage] | None = None) -> Plan:
    """Remove a name's current and former images, or those of them that are `visible` to the caller.

    Raises NotFound, and FailedPrecondition while a service runs one.
    """
    images = images_named(snapshot, text) if visible is None else visible
    if not images:
        raise NotFound(f"the cluster stores no image {text}", remedy="`pyswarm image ls --cluster` lists them.")
    used = _images_in_use(snapshot, with_rollbacks=False)
    for image in images:
        if image.id in used:
            raise FailedPrecondition(
                f"service {used[image.id]} needs {image.name}", remedy="Remove the service, or give it another image."
            )
    return Plan(tuple(Delete("image", image.id, image.version) for image in images), why=f"{text} was removed")


def remove_unused_images(snapshot: Snapshot, stack: str, references: Iterable[str]) -> list[Change]:
    """Remove a stack's current and former images with the names of these references, unless a service needs them."""
    used = _images_in_use(snapshot, with_rollbacks=False)
    images = (image for name in sorted(set(map(without_digest, references))) for image in images_named(snapshot, name))
    return [
        Delete("image", image.id, image.version) for image in images if image.stack == stack and image.id not in used
    ]


def reconcile_images(
    snapshot: Snapshot, serving: Collection[str], *, now: float, in_backup: Collection[str] = ()
) -> Plan:
    """Assign holders to every image from the nodes in `serving`, and delete those that have expired.

    `in_backup` has the ids of the images that a running backup needs, which do not expire before it ends.
    """
    images = list(snapshot.all(ClusterImage))
    can_expire = any(image.former_since or _is_built_for_removed_stack(snapshot, image) for image in images)
    used = _images_in_use(snapshot, with_rollbacks=True) if can_expire else {}
    used_tags = _tags_among(used)
    last_replaced_at = {image.name: image.former_since for image in sorted(images, key=lambda i: i.former_since)}
    choose = _node_chooser(snapshot, serving)
    changes: list[Change] = []
    recheck_times = []
    for image in images:
        is_superseded = bool(image.former_since) and image.id not in used
        if is_superseded and image.id in in_backup:
            recheck_times.append(now + SUPERSEDED_RETENTION_SECONDS)
        elif is_superseded:
            is_previous = image.former_since == last_replaced_at[image.name]
            seconds = UNTAGGED_RETENTION_SECONDS if is_previous else SUPERSEDED_RETENTION_SECONDS
            if now >= image.former_since + seconds:
                changes.append(Delete("image", image.id, image.version))
                continue
            recheck_times.append(image.former_since + seconds)
        is_used = image.id in used or image.name in used_tags
        is_orphan = not is_used and _is_built_for_removed_stack(snapshot, image)
        orphaned_since = (image.orphaned_since or now) if is_orphan else 0.0
        if is_orphan:
            if now >= orphaned_since + ORPHAN_RETENTION_SECONDS:
                changes.append(Delete("image", image.id, image.version))
                continue
            recheck_times.append(orphaned_since + ORPHAN_RETENTION_SECONDS)
        updated = replace(_with_assigned_nodes(snapshot, image, choose), orphaned_since=orphaned_since)
        due = image.updated_at + FETCH_SECONDS + image.size_bytes / 1e6
        if updated == image and (missing := _missing_replicas(snapshot, image)):
            if now < due:
                recheck_times.append(due)
            else:
                updated = replace(image, keepers=(*image.keepers, *choose(image.keepers, missing)))
        if updated != image:
            changes.append(Update(updated))
    return Plan(tuple(changes), min(recheck_times, default=None), "keeping three copies of each cluster image")


def is_up(node: Node | None) -> bool:
    return not is_lost(node)


def _is_built_for_removed_stack(snapshot: Snapshot, image: ClusterImage) -> bool:
    """Only such an image can be made again: one that was loaded or pushed may be the only copy."""
    is_built = bool(image.stack and image.inputs_digest)
    return is_built and snapshot.stack(image.stack) is None


def _tags_among(references: Iterable[str]) -> set[str]:
    """Return the references that have no digest, as NAME:TAG."""
    tags = set()
    for reference in references:
        with suppress(InvalidReference):
            tags.add(name_of(reference))
    return tags


def _with_assigned_nodes(
    snapshot: Snapshot, image: ClusterImage, choose: Callable[[Collection[str], int], list[str]]
) -> ClusterImage:
    assigned = [node_id for node_id in image.keepers if snapshot.node(node_id) is not None]
    short = {node_id for node_id in assigned if is_short_of_space(snapshot.node(node_id))}
    up = [node_id for node_id in assigned if is_up(snapshot.node(node_id)) and node_id not in short]
    up_holders = [node_id for node_id in up if node_id in image.holders]
    if len(up_holders) >= _REPLICAS_WHEN_SHORT:
        assigned = [node_id for node_id in assigned if node_id not in short]
    if len(up_holders) >= IMAGE_REPLICAS:
        assigned = up_holders[:IMAGE_REPLICAS]
    else:
        assigned = [node_id for node_id in assigned if node_id in up or node_id in image.holders]
        assigned += choose(assigned, IMAGE_REPLICAS - len(up)) if len(up) < IMAGE_REPLICAS else ()
    return replace(image, keepers=tuple(assigned), holders=tuple(id for id in image.holders if id in assigned))


def _missing_replicas(snapshot: Snapshot, image: ClusterImage) -> int:
    """Return how many more assigned nodes could help: none while no node that has the image is up."""
    up_holders = sum(is_up(snapshot.node(holder)) for holder in image.holders)
    return max(0, min(IMAGE_REPLICAS - up_holders, ASSIGNED_NODES_MAX - len(image.keepers))) if up_holders else 0


def _node_chooser(snapshot: Snapshot, serving: Collection[str]) -> Callable[[Collection[str], int], list[str]]:
    """Return a function that picks `count` more undrained nodes, round-robin, starting with the fewest images."""
    ranked: list[str] | None = None
    cursor = 0

    def choose(excluded: Collection[str], count: int) -> list[str]:
        nonlocal ranked, cursor
        if ranked is None:
            nodes = [node for node in map(snapshot.node, serving) if node is not None and is_up(node)]
            nodes = [node for node in nodes if not node.description.runtime and not is_short_of_space(node)]
            ranked = [node.id for node in nodes if node.spec.availability is not Availability.DRAIN]
            ranked.sort(key=lambda id: (len(snapshot.ids_by(ClusterImage, "node", id)), id))
        candidates = (ranked[(cursor + step) % len(ranked)] for step in range(min(len(ranked), len(excluded) + count)))
        chosen = [id for id in candidates if id not in excluded][:count]
        cursor += len(chosen)
        return chosen

    return choose


def _images_in_use(snapshot: Snapshot, *, with_rollbacks: bool) -> dict[str, str]:
    """Map each image that a service needs to the name of one such service.

    A seed image counts only in a current spec: it holds users' data, which must not stay for the sake of a rollback.
    """
    used: dict[str, str] = {}
    for service in snapshot.services():
        templates = [service.spec.task_template]
        if with_rollbacks:
            earlier = [revision.task_template for revision in _startable_revisions(snapshot, service)]
            earlier += [service.previous_spec.task_template] if service.previous_spec else []
            templates += map(without_seeds, earlier)
        elif (fallback := active_fallback_revision(snapshot, service)) is not None:
            templates.append(without_seeds(fallback.task_template))
        used |= {_familiar(image): service.spec.name for template in templates for image in images_of(template)}
    for stack in snapshot.stacks() if with_rollbacks else ():
        unfinished = {rollout.number for rollout in (stack.rollout, stack.waiting) if rollout is not None}
        specs = list(map(service_without_seeds, stack.former_specs))
        for release in snapshot.found_by(Release, "stack", stack.id):
            specs += release.services if release.number in unfinished else map(service_without_seeds, release.services)
        used |= {_familiar(image): spec.name for spec in specs for image in images_of(spec.task_template)}
    return used


def _startable_revisions(snapshot: Snapshot, service: Service) -> Collection[Revision]:
    """Leave out the revisions that only dead tasks have. A service with a single one needs no scan of its tasks."""
    revisions = snapshot.revisions_of_service(service.id)
    return revisions if len(revisions) == 1 else revisions_in_use(snapshot, service)


def _familiar(image: str) -> str:
    try:
        return parse_reference(image).familiar if "@" in image else image
    except InvalidReference:
        return image


def _with_id(ids: tuple[str, ...], id: str) -> tuple[str, ...]:
    return ids if id in ids else (*ids, id)


def _without_id(ids: tuple[str, ...], id: str) -> tuple[str, ...]:
    return tuple(other for other in ids if other != id)
