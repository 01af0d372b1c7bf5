"""The entries of `NodeDescription.features` that a task needs, because older agents would run it wrongly (pure).

Exclusive mounts have their own filter; see mount_claims.py.
"""

from collections.abc import Iterator
from typing import Final

from pyswarm.common.template.placeholders import is_template
from pyswarm.common.values.ports import is_chosen_by_node
from pyswarm.proto.model.objects import Revision
from pyswarm.proto.model.spec import ContainerSpec

SPEC_TEMPLATES: Final = "spec-templates"
"""The agent evaluates Go templates in the environment, the hostname and mounts."""

FREE_HOST_PORTS: Final = "free-host-ports"
"""The agent chooses a port for a host-mode port without a published number."""

ROOT_ROTATION: Final = "root-rotation"
"""The agent follows a rotation of the root CA. No task needs this; a rotation needs it of every node."""

USAGE_SAMPLES: Final = "usage-samples"
"""The agent sends usage samples. No task needs this; statistics use it to explain missing figures."""


def required_features(revision: Revision) -> tuple[str, ...]:
    templates = (SPEC_TEMPLATES,) * has_templates(revision.task_template.container_spec)
    if not revision.ports:
        return templates
    return templates + (FREE_HOST_PORTS,) * any(map(is_chosen_by_node, revision.ports))


def has_templates(spec: ContainerSpec) -> bool:
    """Whether the spec has more than the plain placeholders that every release expands."""
    return bool(spec.env or spec.hostname or spec.mounts) and any(map(is_template, _expanded_texts(spec)))


def _expanded_texts(spec: ContainerSpec) -> Iterator[str]:
    yield from (*spec.env, spec.hostname)
    for mount in spec.mounts:
        yield from (mount.source, mount.target)
        if mount.volume is not None:
            yield from (*mount.volume.options.values(), *mount.volume.labels.values())
