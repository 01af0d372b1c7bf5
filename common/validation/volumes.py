"""Validate how a service uses cluster, single-node and task volumes (pure).

container.py checks each mount by itself.
"""

import re
from collections.abc import Iterator
from typing import Final

from pyswarm.common.specs.storage.cluster_volumes import (
    SLOTS_MAX,
    cluster_mounts,
    declared_options,
    has_cluster_mount,
    is_cluster_mount,
    slot_count,
)
from pyswarm.common.specs.storage.failover import ALWAYS, FAILOVER_LABEL, FAILOVER_MODES, SAFE
from pyswarm.common.specs.storage.volume_options import is_named_volume, is_node_local_volume
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.spec import Mount, ServiceSpec, TaskSpec, mounts_of
from pyswarm.proto.model.states import MountType, VolumePolicy

_TASK_VOLUME_NAME: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}")
"""The name becomes part of a path on the node."""


def failover_problems(spec: ServiceSpec) -> Iterator[Problem]:
    mode = spec.labels.get(FAILOVER_LABEL)
    if mode is None:
        return

    if mode not in FAILOVER_MODES:
        yield Problem(f'the label {FAILOVER_LABEL} has the unknown value "{mode}"', f"Use {SAFE} or {ALWAYS}.")
    elif spec.volume_policy is (VolumePolicy.WAIT if mode == ALWAYS else VolumePolicy.EMPTY):
        yield Problem(
            f"the failover mode `{mode}` contradicts the volume policy `{spec.volume_policy.name.lower()}`",
            "Remove the volume policy, which is an earlier spelling of the same setting.",
        )


def cluster_use_problems(spec: ServiceSpec) -> Iterator[Problem]:
    template = spec.task_template
    if not has_cluster_mount(template):
        return
    if spec.mode.is_per_node:
        yield Problem(
            "a global service or job cannot mount a cluster volume, which is on one node at a time",
            "Use a `local` volume, or make the service replicated.",
        )
    if spec.volume_policy is VolumePolicy.EMPTY:
        yield Problem(
            "the volume policy `empty` cannot be used with a cluster volume, which never starts empty again",
            "Remove the volume policy.",
        )
    slot1_names, slot2_names = (cluster_mounts(template, spec.name, slot).keys() for slot in (1, 2))
    job, slots = spec.mode.replicated_job, slot_count(spec)
    concurrent = slots if job is None else min(job.max_concurrent or slots, slots)
    if concurrent > 1 and (shared := slot1_names & slot2_names):
        yield Problem(
            f"{concurrent} tasks would share cluster volume {min(shared)}, which one task at a time can use",
            "Run one task, or give each its own volume with {{.Task.Slot}} in the volume's name.",
        )
    elif slots > SLOTS_MAX and slot1_names != slot2_names:
        yield Problem(f"{slots} tasks would each get a cluster volume", f"Use at most {SLOTS_MAX} in one service.")
    declared: dict[str, dict[str, str]] = {}
    for mount in filter(is_cluster_mount, mounts_of(template)):
        if (options := declared_options(mount)) and declared.setdefault(mount.source, options) != options:
            yield Problem(
                f"the mounts of cluster volume {mount.source} have different options",
                "Give the same options at each mount, or at only one.",
            )


def single_node_problems(spec: ServiceSpec) -> Iterator[Problem]:
    for mount in (mount for mount in mounts_of(spec.task_template) if mount.single_node):
        if not is_named_volume(mount) or "{{" in mount.source:
            yield Problem(
                f"the mount at {mount.target} cannot be single-node: it is not a volume with a fixed name",
                "Name a volume without placeholders as its source, or remove x-single-node.",
            )
        elif spec.mode.is_per_node and is_node_local_volume(mount):
            yield Problem(
                f"a global service or job cannot mount volume {mount.source}, which exists on a single node",
                "Make the service replicated, or remove x-single-node to give each node its own volume.",
            )


def task_volume_problems(task: TaskSpec) -> Iterator[Problem]:
    """Yield what is wrong with the task's mounts of type TASK, besides what container.py checks for every mount."""
    first_in_memory: dict[str, Mount] = {}
    for mount in mounts_of(task):
        if mount.type is not MountType.TASK:
            continue
        if not _TASK_VOLUME_NAME.fullmatch(mount.source):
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
