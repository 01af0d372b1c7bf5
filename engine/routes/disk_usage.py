"""`/system/df`: disk usage of images, containers, volumes and the build cache."""

from collections import Counter
from typing import Any, Final

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.container_list import list_json
from pyswarm.common.docker_api.times import rfc3339
from pyswarm.common.docker_api.volume_json import volume_json
from pyswarm.engine.docker_json.image_json import summary_json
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
    by_kind = {
        "image": [summary_json(img, version, containers=users[img.id], with_shared=True) for img in images.values()],
        "container": list_json(containers, images, now=SYSTEM_CLOCK.now(), version=version, written=usage.written),
        "volume": [volume_json(volume, usage.volumes) for volume in volumes],
        "build-cache": cache,
    }
    layers = {layer for image in usage.images for layer in image.layers} if "image" in kinds else set()
    return json_response(
        {
            "LayersSize": sum(usage.layers.get(layer, 0) for layer in layers),
            **{field: by_kind[kind] if kind in kinds else None for kind, field in _FIELDS.items()},
            **({"BuilderSize": sum(record["Size"] for record in cache)} if version < (1, 42) else {}),
        }
    )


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
