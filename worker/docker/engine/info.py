"""Parse Docker Engine's description, choose the API version, and check that a node can use it (pure)."""

from typing import Final

from msgspec import Struct

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.docker_api.versions import version_text
from pyswarm.proto.errors import FailedPrecondition

ApiVersion = tuple[int, int]

API_VERSION_MIN: Final = (1, 41)
"""Docker Engine 20.10."""
API_VERSION_PREFERRED: Final = (1, 44)
"""The oldest version that Docker Engine 29.0 accepts."""

_VERSION_DIGITS_MAX: Final = 4


class EngineInfo(Struct, frozen=True, kw_only=True):
    """Parts of `GET /info`. `architecture` is as the Engine's kernel names it (x86_64)."""

    version: str = ""
    os_type: str = "linux"
    architecture: str = ""
    name: str = ""
    """The hostname of the Engine's machine."""
    os_version: str = ""
    kernel_version: str = ""
    cpus: int = 0
    memory_bytes: int = 0
    labels: dict[str, str] = {}
    cgroup_version: str = ""
    log_driver: str = ""
    """The default log driver."""
    swarm_state: str = ""
    has_live_restore: bool = False
    is_rootless: bool = False
    remaps_users: bool = False

    @property
    def is_windows(self) -> bool:
        return self.os_type == "windows"


def parse_info(info: JsonObject) -> EngineInfo:
    security = {option.partition(",")[0].removeprefix("name=") for option in info.texts("SecurityOptions")}
    return EngineInfo(
        version=info.text("ServerVersion"),
        os_type=info.text("OSType"),
        architecture=info.text("Architecture"),
        name=info.text("Name"),
        os_version=info.text("OSVersion"),
        kernel_version=info.text("KernelVersion"),
        cpus=info.integer("NCPU"),
        memory_bytes=info.integer("MemTotal"),
        labels=dict(label.partition("=")[::2] for label in info.texts("Labels")),
        cgroup_version=info.text("CgroupVersion"),
        log_driver=info.text("LoggingDriver"),
        swarm_state=info.inner("Swarm").text("LocalNodeState"),
        has_live_restore=info.flag("LiveRestoreEnabled"),
        is_rootless="rootless" in security,
        remaps_users="userns" in security,
    )


def negotiate_version(version: JsonObject, address: str) -> ApiVersion:
    """Return the API version nearest to the preferred one that an Engine accepts, given its `GET /version`."""
    newest = _parse_version(version.text("ApiVersion"))
    if newest is None:
        raise FailedPrecondition(
            f"the server at {address} is not a Docker Engine: it reports no API version",
            remedy="Pass the address of Docker Engine's socket.",
        )
    if any(component.text("Name") == "pyswarm" for component in version.each("Components")):
        raise FailedPrecondition(
            f"the server at {address} is pyswarm's own Docker API, not a Docker Engine",
            remedy="Join without `--runtime docker`, or pass the address of Docker Engine's socket.",
        )
    if newest < API_VERSION_MIN:
        raise FailedPrecondition(
            f"Docker Engine {version.text('Version')} at {address} is too old: its API version is "
            f"{version_text(newest)}, and pyswarm needs {version_text(API_VERSION_MIN)}",
            remedy="Upgrade it to Docker Engine 20.10 or later.",
        )
    oldest = _parse_version(version.text("MinAPIVersion")) or API_VERSION_MIN
    return max(oldest, min(newest, API_VERSION_PREFERRED))


def check_engine(info: EngineInfo) -> None:
    """Raise FailedPrecondition if a node cannot use this Engine."""
    if info.swarm_state not in ("", "inactive"):
        raise FailedPrecondition(
            f"this machine's Docker Engine is part of a Docker swarm (state: {info.swarm_state})",
            remedy="Run `docker swarm leave` on this machine first (with `--force` on a swarm manager).",
        )
    if info.os_type not in ("linux", "windows"):
        raise FailedPrecondition(
            f"this machine's Docker Engine runs containers for an unsupported system: {info.os_type!r}",
            remedy="Use a Docker Engine that runs Linux or Windows containers.",
        )
    if info.is_rootless or info.remaps_users:
        raise FailedPrecondition(
            f"this machine's Docker Engine {'is rootless' if info.is_rootless else 'uses userns-remap'}: "
            "its containers could not read their secrets and configs",
            remedy="Use a Docker Engine that runs as root without userns-remap, or join without `--runtime docker`.",
        )


def _parse_version(text: str) -> ApiVersion | None:
    major, _, minor = text.partition(".")
    if all(part.isascii() and part.isdigit() and len(part) <= _VERSION_DIGITS_MAX for part in (major, minor)):
        return int(major), int(minor)
    return None
