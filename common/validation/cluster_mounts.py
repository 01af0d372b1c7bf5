"""Validate how a service uses cluster volumes (pure). container.py checks each mount by itself."""

from collections.abc import Iterator

from pyswarm.common.problems import Problem
from pyswarm.common.specs.cluster_volumes import (
    SLOTS_MAX,
    cluster_mounts,
    declared_options,
    has_cluster_mount,
    is_cluster_mount,
    slot_count,
)
from pyswarm.proto.model.spec import ServiceSpec, mounts_of
from pyswarm.proto.model.states import VolumePolicy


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
