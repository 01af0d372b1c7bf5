"""Records of a build plan: stages and their steps, with all variables expanded."""

from collections.abc import Collection, Mapping
from typing import Any, Literal

from msgspec import Struct

from pyswarm.common.dockerfile.flags import Platform, RunMount
from pyswarm.common.dockerfile.location import SourceLocation

Origin = int | str
"""Where files come from: a stage by its number, or a context by its name; "" is the main one."""


class Options(Struct, frozen=True, kw_only=True):
    """Options of a build. `contexts` maps each named context to its address, or to "" for the client's files. `secrets`
    and `ssh` are None when the client cannot list them. `hosts` are the names of the extra hosts.
    """

    native: Platform
    platform: Platform
    target: str = ""
    arguments: Mapping[str, str] = {}
    labels: Mapping[str, str] = {}
    contexts: Mapping[str, str] = {}
    no_cache: bool = False
    no_cache_stages: Collection[str] = ()
    network: str = ""
    allows_host_network: bool = False
    hosts: Collection[str] = ()
    secrets: Collection[str] | None = ()
    ssh: Collection[str] | None = ()
    is_classic: bool = False


class BaseImageRef(Struct, frozen=True):
    """Reference and platform of a stage's base image."""

    reference: str
    platform: Platform


class ResolvedMount(Struct, frozen=True):
    """A resolved `RUN --mount`. `origin` is the source of a bind mount, or of a cache mount's initial contents."""

    mount: RunMount
    origin: Origin | None = None


class Run(Struct, frozen=True, tag=True):
    """A RUN step. `script` is the path and text of a heredoc to execute. `network` is "", "none" or "host"."""

    words: tuple[str, ...]
    env: tuple[str, ...]
    user: str
    directory: str
    mounts: tuple[ResolvedMount, ...]
    network: str
    platform: Platform
    script: tuple[str, str] | None = None
    hostname: str = ""
    hosts: tuple[str, ...] = ()


class Source(Struct, frozen=True):
    """A source of COPY or ADD. Depending on `kind`, `value` is a pattern, a URL, or the text of the heredoc `name`."""

    kind: Literal["files", "text", "web", "git"]
    value: str
    name: str = ""


class Copy(Struct, frozen=True, tag=True):
    """A COPY or ADD step. `destination` is absolute, and ends with a slash if it must be a directory. `unpacks` is None
    when only local archives are unpacked.
    """

    origin: Origin
    sources: tuple[Source, ...]
    destination: str
    owner: str = ""
    mode: str = ""
    is_linked: bool = False
    keeps_parents: bool = False
    excludes: tuple[str, ...] = ()
    unpacks: bool | None = False
    checksum: str = ""
    keeps_git: bool = False


class Directory(Struct, frozen=True, tag=True):
    path: str
    owner: str


Action = Run | Copy | Directory


def reads_of(action: Action | None) -> list[tuple[Origin, str]]:
    """Return the paths and patterns that a step reads from stages and contexts."""
    if isinstance(action, Copy):
        return [(action.origin, source.value) for source in action.sources if source.kind == "files"]
    mounts = action.mounts if isinstance(action, Run) else ()
    return [(entry.origin, entry.mount.source) for entry in mounts if entry.origin is not None]


class Step(Struct, frozen=True):
    """One instruction. `written` is its text in the Dockerfile, `action` creates its layer, `history` is its history
    entry, and `name` is its progress label.

    Each is empty if the step has none; BuildKit does not display every step.
    """

    written: str
    place: SourceLocation
    history: str = ""
    action: Action | None = None
    name: str = ""


class Stage(Struct, frozen=True):
    """`base` is an image, another stage, or None. `document` is the stage's image config without layers and history."""

    base: BaseImageRef | int | None
    steps: tuple[Step, ...]
    document: Mapping[str, Any]
    use_cache: bool = True


class Plan(Struct, frozen=True):
    """`stages` are keyed by number, each after its dependencies; the last is the target. `needed` holds the patterns
    read from each context. Times in the image are clamped to `epoch`.
    """

    stages: Mapping[int, Stage]
    needed: Mapping[str, tuple[str, ...]]
    proxies: tuple[str, ...]
    epoch: int | None
    warnings: tuple[str, ...]
    unused_arguments: tuple[str, ...] = ()


class MissingImages(Struct, frozen=True):
    """No plan can be made without the configs of these images."""

    images: Mapping[BaseImageRef, SourceLocation]
