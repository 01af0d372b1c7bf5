"""Select what a prune removes, as dockerd does (pure). The command line and Docker's API both use these functions.

With several `label!` filters, dockerd spares only an object that has all of those labels.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from pyswarm.common.docker_api.container_list import Images, labels_of
from pyswarm.common.docker_api.container_state import ContainerView
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.image_list import is_dangling
from pyswarm.common.docker_api.time_bounds import until_filter
from pyswarm.common.rules.image_retention import ASSIGNMENT_SECONDS, FOR_THE_CLUSTER, image_retention_reason
from pyswarm.common.specs.storage.volume_options import LOCAL
from pyswarm.common.values.container_name import task_id_of
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.networks import BUILT_IN, INGRESS
from pyswarm.proto.model.objects import Network
from pyswarm.proto.v1 import build_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

COMMON_FILTERS: Final = ("until", "label", "label!")
"""The filters for pruning containers and networks, and for `system prune`."""
IMAGE_FILTERS: Final = (*COMMON_FILTERS, "dangling")
VOLUME_FILTERS: Final = ("label", "label!", "all")
BUILD_CACHE_FILTERS: Final = (*COMMON_FILTERS, "unused-for", "id", "type")


class VolumeSelection(NamedTuple):
    removed: list[str]
    spared: dict[str, str]
    """The reason for keeping each unused volume that matches the filters."""


def select_containers(
    containers: Iterable[ContainerView], images: Images, filters: Filters, *, now: float
) -> list[ContainerView]:
    """Select stopped containers, except a task's container that is about to start, or that has a replica's files.

    Label filters also match the labels of a container's image.
    Init containers and sidecars stay until their main container has exited: the agent reads its progress from them.
    """
    until, containers = until_filter(filters, now), list(containers)
    unfinished = {view.container.id for view in containers if view.state != "exited" and not view.is_standalone}
    return [
        view
        for view in containers
        if (view.state == "exited" or (view.is_standalone and view.state == "created"))
        and task_id_of(view.container.id, view.container.config) not in unfinished
        and not view.container.has_files
        and view.container.created_at < until
        and filters.labels(labels_of(view, images))
    ]


def select_images(
    images: Iterable[pb.Image],
    filters: Filters,
    *,
    used_ids: Collection[str],
    kept: Mapping[str, str] | None,
    now: float,
) -> list[pb.Image]:
    """Select unused images without a name and those that tasks have left behind, or all unused with `dangling=false`.

    `kept` lists the node's retained images, or is None if the managers have sent no list. An image that is or may be
    stored for the cluster is always spared, as it may exist in no registry.
    """
    include_named, until = filters.flag("dangling") is False, until_filter(filters, now)

    def is_prunable(image: pb.Image) -> bool:
        reason = image_retention_reason(image.digest, image.references, kept or {})
        may_be_held = image.is_private and (kept is None or now - image.details.tagged_at < ASSIGNMENT_SECONDS)
        if reason == FOR_THE_CLUSTER or may_be_held:
            return False
        # In dockerd too, an image whose names all have a digest is dangling.
        is_replaced = kept is not None and all("@" in name for name in image.references)
        return include_named or (not reason and (is_dangling(image) or is_replaced))

    return [
        image
        for image in images
        if image.id not in used_ids
        and is_prunable(image)
        and image.created_at < until
        and filters.labels(image.details.labels)
    ]


def image_removal_request(image: pb.Image) -> pb.RemoveImageRequest:
    """Build a request to delete a listed image. The runtime refuses it if the image has been retagged or is in use."""
    return pb.RemoveImageRequest(
        reference=image.id,
        expected=pb.RemoveImageRequest.Names(references=image.references),
    )


def select_volumes(
    volumes: Iterable[pb.Volume], filters: Filters, *, service_data: Mapping[str, str], now: float
) -> VolumeSelection:
    """Select unused anonymous volumes, or with `all=true` named ones too.

    `service_data` maps a volume to the service whose data it holds: no container uses it while the service waits or
    is scaled to zero. The service is "" for a volume that was moved or restored, and that no task has used since.
    """
    include_named, until = filters.flag("all"), until_filter(filters, now)
    selection = VolumeSelection([], {})
    for volume in volumes:
        matches = (include_named or volume.anonymous) and volume.created_at < until and filters.labels(volume.labels)
        if volume.containers or not matches:
            continue
        if (service := service_data.get(volume.name)) is not None:
            selection.spared[volume.name] = (
                f"service {service} has its data in it" if service else "it was moved or restored to this node"
            )
        elif volume.driver not in ("", LOCAL):
            selection.spared[volume.name] = f"other nodes may share it through {volume.driver}"
        elif volume.options:
            selection.spared[volume.name] = "it mounts another file system, so removing it frees nothing"
        else:
            selection.removed.append(volume.name)
    return selection


def select_networks(
    networks: Iterable[Network], filters: Filters, *, used_ids: Collection[str], now: float
) -> list[Network]:
    until = until_filter(filters, now)
    return [
        network
        for network in networks
        if network.id not in used_ids
        and network.spec.name not in (*BUILT_IN, INGRESS)
        and not network.spec.config_only
        and network.created_at < until
        and filters.labels(network.spec.labels)
    ]


def build_cache_request(
    filters: Filters, *, everything: bool, keep_bytes: int, now: float
) -> build_pb2.PruneBuildCacheRequest:
    """Build the request. The cache has no labels, so as in dockerd, label filters from `system prune` are ignored."""
    if "until" in filters and "unused-for" in filters:
        raise InvalidArgument('conflicting filters: "until" and "unused-for"', remedy="Give only until.")
    until = until_filter(filters, now, key="unused-for" if "unused-for" in filters else "until")
    return build_pb2.PruneBuildCacheRequest(
        all=everything,
        unused_seconds=max(0.0, now - until),
        keep_bytes=keep_bytes,
        ids=filters.values("id"),
        kinds=filters.values("type"),
    )


def prune_event(kind: str, reclaimed_bytes: int) -> pb.ContainerEvent:
    """`kind` is container, image, volume or network."""
    attributes = {"reclaimed": str(reclaimed_bytes)}
    return pb.ContainerEvent(kind="" if kind == "container" else kind, action="prune", attributes=attributes)
