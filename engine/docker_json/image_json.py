"""Images in Docker's JSON: list summary, inspect, history and distribution inspect (pure).

Images are the runtime's messages, with details and sizes. `config` is the image's config document.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from pyswarm.common.docker_api.image_list import history_steps, inspect_fields, names_of
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.docker_api.times import NEVER, rfc3339
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb

Json = dict[str, Any]

_CONFIG_MEDIA_TYPE: Final = "application/vnd.oci.image.config.v1+json"
_PLATFORM_KEYS: Final = ("os", "architecture", "variant")
_PLATFORM_REMEDY: Final = 'Send a platform such as {"os":"linux","architecture":"amd64"}.'
_EMPTY_CONFIG: Final[Json] = {
    "Hostname": "", "Domainname": "", "User": "", "AttachStdin": False, "AttachStdout": False, "AttachStderr": False,
    "Tty": False, "OpenStdin": False, "StdinOnce": False, "Env": None, "Cmd": None, "Image": "", "Volumes": None,
    "WorkingDir": "", "Entrypoint": None, "OnBuild": None, "Labels": None,
}  # fmt: skip


def summary_json(image: pb.Image, version: tuple[int, int], *, containers: int = -1, with_shared: bool = False) -> Json:
    """Return an entry of the image list.

    `containers` is the number of containers that use the image. `SharedSize` is only filled in with `with_shared`.
    For both, -1 means "not counted".
    """
    tags, digests = names_of(image)
    is_old_api = version < (1, 43)
    if is_old_api and not tags and not digests:
        tags, digests = ["<none>:<none>"], ["<none>@<none>"]
    return {
        "Containers": containers,
        "Created": int(image.created_at),
        "Id": image.id,
        "Labels": dict(image.details.labels) or None,
        "ParentId": "",
        "RepoDigests": digests or (None if is_old_api else []),
        "RepoTags": tags or (None if is_old_api else []),
        "SharedSize": image.details.shared_bytes if with_shared else -1,
        **_sizes(image, version),
    }


def manifests_json(image: pb.Image, container_ids: Sequence[str]) -> list[Json]:
    """Return `Manifests`: an image has one platform, and only its unpacked layers take space.

    The entry has the image's id. Compose labels containers with it, and would recreate them if it differed.
    """
    platform = {"architecture": image.platform.architecture, "os": image.platform.os or "linux"}
    unpacked = image.details.unpacked_bytes
    return [
        {
            "ID": image.id,
            "Descriptor": {"mediaType": _CONFIG_MEDIA_TYPE, "digest": image.id, "size": 0, "platform": platform},
            "Available": True,
            "Size": {"Content": 0, "Total": unpacked},
            "Kind": "image",
            "ImageData": {"Platform": platform, "Size": {"Unpacked": unpacked}, "Containers": list(container_ids)},
        }
    ]


def check_platform(name: str, config: Mapping[str, Any], requested: JsonObject) -> None:
    """Raise NotFound unless the image is for this OCI platform, and InvalidArgument if that is incomplete."""
    wanted = [requested.text(key).lower() for key in _PLATFORM_KEYS]
    if not all(wanted[:2]):
        raise InvalidArgument("both OS and Architecture must be provided", remedy=_PLATFORM_REMEDY)
    actual = [str(config.get(key) or "") for key in _PLATFORM_KEYS]
    if any(ours and theirs and ours != theirs for ours, theirs in zip(actual, wanted, strict=True)):
        raise NotFound(
            f"image with reference {name} was found but does not provide the specified platform "
            f"({'/'.join(filter(None, wanted))})",
            remedy=f"A node has one platform of each image, here {'/'.join(filter(None, actual))}.",
        )


def inspect_json(image: pb.Image, config: Mapping[str, Any], version: tuple[int, int]) -> Json:
    newest_comment = next((step.get("comment") for step, _ in history_steps(config)), "")
    variant = {"Variant": str(config["variant"])} if config.get("variant") else {}
    return {
        **inspect_fields(image, config),
        "Parent": "",
        "Comment": str(config.get("comment") or newest_comment or ""),
        "Created": str(config["created"]) if image.created_at else NEVER,
        "Container": str(config.get("container") or ""),
        "ContainerConfig": _settings(config.get("container_config")),
        "DockerVersion": str(config.get("docker_version") or ""),
        "Config": _settings(config.get("config")),
        **variant,
        **_sizes(image, version),
        "GraphDriver": {"Data": {}, "Name": "overlay2"},
        "Metadata": {"LastTagTime": rfc3339(image.details.tagged_at)},
    }


def history_json(image: pb.Image, config: Mapping[str, Any], sizes: Sequence[int]) -> list[Json]:
    """Return the history, newest first. Only the newest entry has an id. `sizes` starts with the base layer."""
    rows: list[Json] = [
        {
            "Comment": str(step.get("comment") or ""),
            "Created": _seconds(step.get("created")),
            "CreatedBy": str(step.get("created_by") or ""),
            "Id": "<missing>",
            "Size": size_bytes,
            "Tags": None,
        }
        for step, size_bytes in history_steps(config, sizes)
    ]
    return [{**row, "Id": image.id, "Tags": names_of(image)[0] or None} for row in rows[:1]] + rows[1:]


def distribution_json(remote: pb.RemoteImage) -> Json:
    platforms = [
        dict(zip(("os", "architecture", "variant"), text.split("/"), strict=False)) for text in remote.platforms
    ]
    return {
        "Descriptor": {"mediaType": remote.media_type, "digest": remote.digest, "size": remote.size_bytes},
        "Platforms": platforms,
    }


def _sizes(image: pb.Image, version: tuple[int, int]) -> Json:
    return dict.fromkeys(("Size", "VirtualSize") if version < (1, 44) else ("Size",), image.details.unpacked_bytes)


def _settings(config: object) -> Json:
    settings = config if isinstance(config, dict) else {}
    return {**_EMPTY_CONFIG, **{name: value for name, value in settings.items() if value}}


def _seconds(text: object) -> int:
    try:
        return int(datetime.fromisoformat(str(text or "")).timestamp())
    except (ValueError, OverflowError):
        return 0
