"""Validate the settings of Windows containers (pure).

Whether the service may run on Windows at all is checked when it is written: see common/rules/node_support/windows.py.
"""

import ntpath
from collections.abc import Iterator
from typing import Final

from pyswarm.common.rules.node_support.windows import has_windows_paths, is_drive_path
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.spec import ISOLATION_MODES, PIPE_PREFIX, ContainerSpec, Mount, is_named_pipe
from pyswarm.proto.model.states import MountType

_RESERVED_CHARACTERS: Final = frozenset(':*?"<>|')


def windows_problems(spec: ContainerSpec) -> Iterator[Problem]:
    """Yield what is wrong with a container's Windows options and paths, apart from each of its mounts."""
    if spec.isolation and spec.isolation not in ISOLATION_MODES:
        yield Problem(f"isolation {spec.isolation[:80]!r} is unknown", f"Use default, {' or '.join(ISOLATION_MODES)}.")
    if spec.credential_spec:
        yield from _credential_spec_problems(spec.credential_spec)
    if not has_windows_paths(spec):
        return
    if is_drive_path(spec.dir):
        yield from _path_problems("working directory", spec.dir)
    mounted = tuple(f"{normal_windows_path(mount.target)}\\" for mount in spec.mounts)
    for name in (config.file.name for config in spec.configs if is_drive_path(config.file.name)):
        yield from _path_problems("config target", name)
        if not ntpath.basename(name):
            yield Problem(f"config target {name} is a directory", "Add the file's name.")
        elif name[0] not in "cC" or normal_windows_path(name).startswith(mounted):
            yield Problem(
                f"config target {name} is outside the container's own file system",
                "Use a path on C: that is not below a mount: on Windows, configs are copied into the container.",
            )
    for target in (mount.target for mount in spec.mounts if mount.target.startswith("/")):
        yield Problem(f"the container has Windows paths, but a mount at {target}", r"Write the target as C:\data.")


def normal_windows_path(path: str) -> str:
    """Return a form that is equal for paths of the same file: Windows ignores case, and accepts both slashes."""
    return ntpath.normcase(path).rstrip("\\")


def windows_mount_problems(mount: Mount) -> Iterator[Problem]:
    """Yield what is wrong with the paths of a mount whose target is a Windows path."""
    yield from _path_problems("mount target", mount.target)
    if normal_windows_path(mount.target) == "c:":
        yield Problem("a mount cannot replace the container's drive C:", r"Use a target such as C:\data or D:\.")
    is_bind = mount.type is MountType.BIND
    if is_named_pipe(mount.target) != (is_bind and is_named_pipe(mount.source)):
        yield Problem(
            f"the mount at {mount.target} has a named pipe on one side only",
            f"Use type=npipe, with {PIPE_PREFIX}NAME as both source and target.",
        )
    elif is_bind and not is_named_pipe(mount.source) and not is_drive_path(mount.source):
        yield Problem(
            f"the bind mount at {mount.target} has an invalid source {mount.source!r}",
            r"Use an absolute path on the Windows node, such as C:\data.",
        )
    elif is_bind:
        yield from _path_problems("mount source", mount.source)


def _path_problems(what: str, path: str) -> Iterator[Problem]:
    rest = path[len(PIPE_PREFIX) :] if is_named_pipe(path) else path[2:]
    has_reserved = not has_placeholder(rest) and not _RESERVED_CHARACTERS.isdisjoint(rest)
    if not rest or has_reserved or not rest.isprintable() or ".." in rest.replace("/", "\\").split("\\"):
        yield Problem(f"{what} {path[:200]!r} is not a valid Windows path", 'Write it without `..` and :*?"<>|.')


def _credential_spec_problems(text: str) -> Iterator[Problem]:
    kind, _, name = text.partition(":")
    if kind not in ("file", "registry") or not name or not name.isprintable():
        yield Problem(f"invalid credential spec {text[:200]!r}", "Name a file or a registry value on the nodes.")
    elif kind == "file" and (name[0] in "/\\" or ":" in name or ".." in name.replace("/", "\\").split("\\")):
        yield Problem(
            f"the credential spec file {name[:200]!r} is outside the Engine's CredentialSpecs directory",
            "Give its name relative to that directory.",
        )
