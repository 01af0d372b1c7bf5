"""Parse and validate an image config: the fields of the OCI image specification and Docker's. Pure.

Builders write `null` for an empty list, and a bare string for a one-word command. This module normalises those, so
later code gets lists, objects and strings. Unknown fields are left unchanged.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from pyswarm.agent_runtime.image.manifest import read_json
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument

_STRINGS = ("User", "WorkingDir", "StopSignal")
_LISTS = ("Env", "Entrypoint", "Cmd", "Shell", "OnBuild")
_COMMANDS = ("Entrypoint", "Cmd", "Shell")
_OBJECTS = ("Volumes", "ExposedPorts", "Labels")
_REMEDY = "Rebuild the image with a tool that follows the OCI image specification."


def read_config(data: bytes, image: str) -> dict[str, Any]:
    """Validate and normalise the config of an image that is being added.

    Raises InvalidArgument if it is malformed, and FailedPrecondition if it is for another operating system.
    """
    document = read_json(data, f"the config of {image}")
    for problem in _problems(document):
        raise InvalidArgument(f"the config of {image} is malformed: {problem}", remedy=_REMEDY)
    system = document.get("os") or "linux"
    if system != "linux":
        raise FailedPrecondition(
            f"{image} is built for {system}, but this node runs linux", remedy="Use a linux image."
        )
    return normalised(document)


def normalised(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return a config with uniform types. A field of the wrong type is treated as missing."""
    settings = document.get("config")
    rootfs = document.get("rootfs")
    return {
        **document,
        "config": normalised_settings(settings if isinstance(settings, dict) else {}),
        "rootfs": {**rootfs, "diff_ids": rootfs.get("diff_ids") or []} if isinstance(rootfs, dict) else {},
        "history": document.get("history") or [],
    }


def normalised_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Normalise the `config` object alone: the settings that a container of the image starts with."""
    result = dict(settings)
    for names, is_valid, empty in _KINDS:
        for name in names:
            if name not in result:
                continue
            if name in _COMMANDS and isinstance(result[name], str):
                result[name] = [result[name]] if result[name] else []
            elif not is_valid(result[name]):
                result[name] = empty()
    return result


def _is_string(value: object) -> bool:
    return isinstance(value, str)


def _is_list(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(item, str) for item in value)


def _is_object(value: object) -> bool:
    return isinstance(value, dict)


_KINDS: tuple[tuple[tuple[str, ...], Callable[[object], bool], Callable[[], object]], ...] = (
    (_STRINGS, _is_string, str),
    (_LISTS, _is_list, list),
    (_OBJECTS, _is_object, dict),
)
_TYPE_NAMES = {str: "a string", list: "a list of strings", dict: "an object"}


def _problems(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield a message for each field of the wrong type. `null` is accepted for any field."""
    settings = document.get("config") or {}
    if not isinstance(settings, dict):
        yield "`config` is not an object"
        return
    for names, is_valid, empty in _KINDS:
        for name in names:
            value = settings.get(name)
            if value is None or is_valid(value) or (name in _COMMANDS and isinstance(value, str)):
                continue
            yield f"`{name}` is not {_TYPE_NAMES[empty]}"  # type: ignore[index]
    rootfs = document.get("rootfs")
    if not isinstance(rootfs, dict):
        yield "`rootfs`, which lists the layers, is missing"
    elif rootfs.get("type", "layers") != "layers":
        yield f"`rootfs` is of the unknown type {str(rootfs['type'])[:40]!r}"
    if not isinstance(document.get("history") or [], list):
        yield "`history` is not a list"
