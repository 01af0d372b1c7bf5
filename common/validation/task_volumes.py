"""Validate task volumes, which a task's containers share by mounting the same source (pure)."""

import re
from collections.abc import Iterator
from typing import Final

from pyswarm.common.problems import Problem
from pyswarm.proto.model.spec import Mount, TaskSpec, mounts_of
from pyswarm.proto.model.states import MountType

_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}")
"""The name becomes part of a path on the node."""


def task_volume_problems(task: TaskSpec) -> Iterator[Problem]:
    """Yield what is wrong with the task's mounts of type TASK, besides what container.py checks for every mount."""
    first_in_memory: dict[str, Mount] = {}
    for mount in mounts_of(task):
        if mount.type is not MountType.TASK:
            continue
        if not _NAME.fullmatch(mount.source):
            problem = f"has an invalid name {mount.source[:80]!r}" if mount.source else "has no name"
            yield Problem(
                f"the task volume at {mount.target} {problem}",
                "Give it a source of up to 63 letters, digits, `_`, `.` or `-`, beginning with a letter or a digit.",
            )
        if mount.tmpfs_size_bytes and not mount.in_memory:
            yield Problem(
                f"the task volume at {mount.target} has a size, which is only enforced in memory",
                "Add memory: true, or remove the size.",
            )
        if mount.exclusive:
            yield Problem(
                f"the task volume at {mount.target} cannot be exclusive: no other task can mount it",
                "Remove exclusive.",
            )
        # One mount with options is enough to put the volume in memory for all of them.
        first = first_in_memory.setdefault(mount.source, mount) if mount.in_memory else mount
        if first.tmpfs_size_bytes != mount.tmpfs_size_bytes:
            yield Problem(
                f"the task volume {mount.source} has different sizes at {first.target} and at {mount.target}",
                "Give the same size at both mounts, or the options at only one.",
            )
