"""Validate a service's mounts of single-node volumes (pure)."""

from collections.abc import Iterator

from pyswarm.common.problems import Problem
from pyswarm.common.specs.volume_options import is_named_volume, is_node_local_volume
from pyswarm.proto.model.spec import ServiceSpec, mounts_of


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
