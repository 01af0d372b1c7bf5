"""Compute which images a node must retain, and which of them it has or still has to fetch (pure).

This is derived from the node's tasks. Nothing is stored for it, and only the holders of cluster images report anything.
"""

from collections.abc import Iterable
from enum import IntEnum
from functools import lru_cache

from msgspec import Struct

from pyswarm.manager.dispatcher.assignments import Assigned
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.image_keeping import FOR_A_ROLLBACK, FOR_A_TASK, FOR_THE_CLUSTER, kept_as
from pyswarm.proto.errors import InvalidReference
from pyswarm.proto.model.objects import ClusterImage, Task
from pyswarm.proto.model.states import TaskState


class Stand(IntEnum):
    """What is known of an image on a node. Of several tasks the highest counts."""

    UNKNOWN = 0
    HAD_IT = 1
    """A finished task ran from it, so the image is there unless it was pruned."""
    WANTS_IT = 2
    HAS_IT = 3


class ImageNeed(Struct, frozen=True, gc=False):
    reference: str
    why: str
    stand: Stand
    is_confirmed: bool = False


def image_needs(seen: Snapshot, node_id: str, tasks: Iterable[Assigned]) -> dict[str, ImageNeed]:
    """Return the node's image needs by digest, or by reference for an image without a digest."""
    stands: dict[str, Stand] = {}
    services: dict[str, None] = {}
    for assigned in tasks:
        task, image = assigned.task, assigned.revision.task_template.container_spec.image
        if stand := _stand(task):
            stands[image] = max(stand, stands.get(image, stand))
        if task.is_live:
            services[task.service_id] = None
    found: dict[str, ImageNeed] = {}
    for service in filter(None, map(seen.service, services)):
        if service.previous_spec is not None:
            image = service.previous_spec.task_template.container_spec.image
            found[_key(image)] = ImageNeed(image, FOR_A_ROLLBACK, Stand.UNKNOWN)
    for image, stand in stands.items():
        other = found.get(_key(image))
        if other is None or other.stand < stand:
            why = FOR_A_TASK if stand > Stand.HAD_IT else other.why if other else ""
            found[_key(image)] = ImageNeed(image, why, stand)
    keeping = seen.found_by(ClusterImage, "node", node_id)
    unconfirmed = {kept.digest for kept in keeping if node_id not in kept.holders}
    for kept in keeping:
        is_confirmed = kept.digest not in unconfirmed
        stand = Stand.HAS_IT if is_confirmed else Stand.WANTS_IT
        found[kept.digest] = ImageNeed(kept.id, FOR_THE_CLUSTER, stand, is_confirmed)
    return found


def is_digest(key: str) -> bool:
    """Whether nodes can fetch an image from each other. Only the registry can resolve a tag."""
    return key.startswith("sha256:")


def _stand(task: Task) -> Stand:
    if task.is_live:
        return Stand.HAS_IT if task.state >= TaskState.READY else Stand.WANTS_IT
    return Stand.HAD_IT if task.status.container_status is not None else Stand.UNKNOWN


@lru_cache(maxsize=4096)
def _key(image: str) -> str:
    try:
        return kept_as(image)
    except InvalidReference:
        return image  # the node reports the invalid reference when it pulls
