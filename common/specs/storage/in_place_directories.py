"""The directories of secrets and configs that are replaced in place, and their contents (pure).

Such a directory is one read-only mount, which holds the files directly inside it.
"""

import posixpath
from typing import Final

from pyswarm.proto.model.spec import ContainerSpec, files_of, replaced_files

DYNAMIC_DIRECTORY_LABEL: Final = "pyswarm.dynamic-directory"
"""A container label that names an in-place directory in which files are also added and removed without a new task."""


def dynamic_directory(spec: ContainerSpec) -> str:
    """Return the directory that the label names, or "" if there is none or it does not qualify.

    Its files must all be replaced in place, with one owner, mode and signal. Agents reserve names starting with a dot.
    """
    directory = spec.labels.get(DYNAMIC_DIRECTORY_LABEL)
    if not directory:
        return ""
    options = set()
    for reference in files_of(spec):
        parent, name = posixpath.split(reference.path)
        if parent == directory:
            file = reference.file
            if not file.in_place or name.startswith("."):
                return ""
            options.add((file.uid, file.gid, file.mode, file.signal))
    return directory if len(options) == 1 else ""


def in_place_directories(spec: ContainerSpec) -> set[str]:
    return {posixpath.dirname(reference.path) for reference in replaced_files(spec)}


def has_mounts_in_place(spec: ContainerSpec) -> bool:
    """Return whether anything is mounted inside such a directory, which Docker Engine cannot do."""
    directories = in_place_directories(spec)
    if not directories:
        return False
    files = (ref.path for ref in files_of(spec) if posixpath.dirname(ref.path) not in directories)
    for target in (*files, *directories, *(mount.target for mount in spec.mounts)):
        parent = posixpath.dirname(target.rstrip("/"))
        while parent.strip("/"):
            if parent in directories:
                return True
            parent = posixpath.dirname(parent)
    return False
