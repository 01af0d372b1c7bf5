"""`/system/df`: disk usage of images, containers, volumes and the build cache."""

from collections import Counter
from typing import Any, Final

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.container_state import UP
from pyswarm.common.docker_api.times import rfc3339
from pyswarm.common.docker_api.volume_json import volume_json
from pyswarm.engine.docker_json.container_rows import rows_json
from pyswarm.engine.docker_json.image_json import summary_json
from pyswarm.engine.docker_json.version_changes import Json, for_client
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.node import FOREVER_SECONDS, Node
from pyswarm.engine.routes.containers import list_containers_and_images
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import build_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()

_FIELDS: Final = {"container": "Containers", "image": "Images", "volume": "Volumes", "build-cache": "BuildCache"}
_USAGE_FIELDS: Final = {kind: f"{field.removesuffix('s')}Usage" for kind, field in _FIELDS.items()}


@routes.on("GET", "/system/df")
async def disk_usage(request: Request) -> Response:
    node, version = request.node, request.version
    kinds = (request.texts("type") if version >= (1, 42) else ()) or tuple(_FIELDS)
    if unknown := [kind for kind in kinds if kind not in _FIELDS]:
        raise InvalidArgument(f"unknown object type: {unknown[0]}", remedy=f"Use one of: {', '.join(_FIELDS)}.")
    containers, images = await list_containers_and_images(node, with_sizes=True)
    usage = await node.runtime.GetDiskUsage(pb.GetDiskUsageRequest(), timeout=FOREVER_SECONDS)
    volumes = (await node.runtime.ListVolumes(pb.ListVolumesRequest())).volumes
    cache = await _build_cache(node) if "build-cache" in kinds else []
    users = Counter(view.container.image_id for view in containers)
    now = SYSTEM_CLOCK.now()
    by_kind = {
        "image": [summary_json(img, version, containers=users[img.id], with_shared=True) for img in images.values()],
        "container": rows_json(containers, images, now=now, versions=request.versions, written=usage.written),
        "volume": [volume_json(volume, usage.volumes) for volume in volumes],
        "build-cache": cache,
    }
    layers = {layer for image in usage.images for layer in image.layers} if "image" in kinds else set()
    layers_size = sum(usage.layers.get(layer, 0) for layer in layers)
    is_verbose = request.flag("verbose") and version >= (1, 52)
    result: Json = {}
    for kind in kinds:
        items = {"Items": by_kind[kind]} if is_verbose else {}
        result[_USAGE_FIELDS[kind]] = _totals(kind, by_kind[kind], layers_size) | items
    if not is_verbose:
        result["LayersSize"] = layers_size
        result |= {field: by_kind[kind] if kind in kinds else None for kind, field in _FIELDS.items()}
    if version < (1, 42):
        result["BuilderSize"] = sum(record["Size"] for record in cache)
    return json_response(for_client("disk usage", result, request.versions))


def _totals(kind: str, items: list[Json], layers_size: int) -> Json:
    usages = [_usage(kind, item) for item in items]
    return {
        "TotalCount": len(usages),
        "ActiveCount": sum(is_active for is_active, _ in usages),
        "TotalSize": layers_size if kind == "image" else sum(size for _, size in usages),
        "Reclaimable": sum(size for is_active, size in usages if not is_active),
    }


def _usage(kind: str, item: Json) -> tuple[bool, int]:
    """Return whether an object is in use, and the bytes that it shares with no other."""
    if kind == "image":
        return item["Containers"] > 0, item["Size"] - item["SharedSize"]
    if kind == "container":
        return item["State"] in UP, item["SizeRw"]
    if kind == "volume":
        return item["UsageData"]["RefCount"] > 0, max(0, item["UsageData"]["Size"])
    return item["InUse"], 0 if item["Shared"] else item["Size"]


async def _build_cache(node: Node) -> list[dict[str, Any]]:
    cache = await node.builder.ListBuildCache(build_pb2.ListBuildCacheRequest(), timeout=FOREVER_SECONDS)
    return [
        {
            "ID": record.id,
            "Type": record.kind,
            "Description": record.description,
            "InUse": record.is_in_use,
            "Shared": record.is_shared,
            "Size": record.size_bytes,
            "CreatedAt": rfc3339(record.created_at),
            "LastUsedAt": rfc3339(record.used_at) if record.used_at else None,
            "UsageCount": 1,
        }
        for record in cache.records
    ]
