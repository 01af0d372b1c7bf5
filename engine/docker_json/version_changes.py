"""The response fields that versions of the Docker API after 1.44 added or retired (pure).

Routes build a document with the fields of all versions, and `for_client` removes those that the client must not see.
The source is moby's `api/docs/CHANGELOG.md`, and the version checks in `daemon/server/router`.
"""

from collections.abc import Mapping
from typing import Any, Final, Literal, NamedTuple

Json = dict[str, Any]
Version = tuple[int, int]
Kind = Literal["container", "container row", "event", "image", "info", "stats", "disk usage"]
_Changes = Mapping[Kind, Mapping[Version, tuple[str, ...]]]
"""Dotted paths by version. `*` stands for every key."""


class ClientVersions(NamedTuple):
    """A client gets the fields that were added up to `newest`, and those that were retired after `oldest`."""

    oldest: Version
    newest: Version


def _below(parent: str, names: str) -> tuple[str, ...]:
    return tuple(f"{parent}.{name}" for name in names.split())


_GATEWAY_PRIORITY: Final = "NetworkSettings.Networks.*.GwPriority"
_ADDED: Final[_Changes] = {
    "container": {(1, 48): (_GATEWAY_PRIORITY,)},
    "container row": {(1, 46): ("HostConfig.Annotations",), (1, 48): (_GATEWAY_PRIORITY,), (1, 52): ("Health",)},
    "info": {(1, 49): ("FirewallBackend",)},
    "stats": {(1, 52): ("os_type",)},
    "disk usage": {(1, 52): ("ImageUsage", "ContainerUsage", "VolumeUsage", "BuildCacheUsage")},
}
_RETIRED: Final[_Changes] = {
    "container": {
        (1, 52): (
            "Config.MacAddress",
            *_below("NetworkSettings", "Bridge HairpinMode LinkLocalIPv6Address LinkLocalIPv6PrefixLen"),
            *_below("NetworkSettings", "SecondaryIPAddresses SecondaryIPv6Addresses EndpointID Gateway IPAddress"),
            *_below("NetworkSettings", "IPPrefixLen IPv6Gateway GlobalIPv6Address GlobalIPv6PrefixLen MacAddress"),
        ),
    },
    "event": {(1, 52): ("status", "id", "from")},
    "image": {
        (1, 45): ("Container", "ContainerConfig"),
        (1, 50): (
            *_below("Config", "Hostname Domainname AttachStdin AttachStdout AttachStderr Tty OpenStdin StdinOnce"),
            *_below("Config", "Image NetworkDisabled MacAddress StopTimeout"),
        ),
    },
    "info": {
        (1, 49): ("ContainerdCommit.Expected", "RuncCommit.Expected", "InitCommit.Expected"),
        (1, 50): ("BridgeNfIptables", "BridgeNfIp6tables"),
        (1, 52): ("KernelMemory", "KernelMemoryTCP"),
    },
}
_OMITTED_IF_EMPTY: Final[_Changes] = {
    "container": {(1, 52): ("Config.OnBuild",)},
    "container row": {(1, 46): ("HostConfig.Annotations",)},
    "image": {(1, 52): ("Parent", "Comment", "DockerVersion", "Author", "Config.*")},
}


def for_client(kind: Kind, document: Json, versions: ClientVersions) -> Json:
    """Remove the fields that the client's version does not have from `document`, and return it."""
    for changes in (_ADDED, _RETIRED, _OMITTED_IF_EMPTY):
        for since, paths in changes.get(kind, {}).items():
            if versions.newest < since if changes is _ADDED else versions.oldest >= since:
                for path in paths:
                    _remove(document, path, only_if_empty=changes is _OMITTED_IF_EMPTY)
    return document


def container_for_client(kind: Kind, document: Json, versions: ClientVersions) -> Json:
    """Like `for_client`, for a container's inspect response or row."""
    for endpoint in document["NetworkSettings"]["Networks"].values():
        endpoint["GwPriority"] = 0
        if versions.oldest >= (1, 45) and endpoint["Aliases"]:
            # The short id is in `DNSNames` only.
            endpoint["Aliases"] = [alias for alias in endpoint["Aliases"] if alias != document["Id"][:12]] or None
    return for_client(kind, document, versions)


def is_known_event(event: Json, versions: ClientVersions) -> bool:
    return versions.newest >= (1, 46) or (event["Type"], event["Action"]) != ("image", "create")


def event_stream_format(accept: str, versions: ClientVersions) -> tuple[str, bytes]:
    """Return the content type for an `Accept` header, and the bytes that precede each event."""
    if versions.oldest < (1, 52):
        return "application/json", b""
    is_sequence = "application/json-seq" in accept and "application/x-ndjson" not in accept
    return ("application/json-seq", b"\x1e") if is_sequence else ("application/x-ndjson", b"")


def _remove(document: Json, path: str, *, only_if_empty: bool) -> None:
    step, _, rest = path.partition(".")
    for name in list(document) if step == "*" else [step]:
        if rest and isinstance(document.get(name), dict):
            _remove(document[name], rest, only_if_empty=only_if_empty)
        elif not rest and not (only_if_empty and document.get(name)):
            document.pop(name, None)
