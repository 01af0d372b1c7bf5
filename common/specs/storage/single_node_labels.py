"""The labels that say whether a `local` volume has one copy in the cluster, or one on each node (pure).

They spell `x-single-node` for Docker's client, which drops that key. manager/core/operations/shared_volumes.py turns
them into `Mount.single_node`.
"""

from collections.abc import Iterator
from typing import Final

from pyswarm.proto.errors import Problem
from pyswarm.proto.model.spec import Mount, ServiceSpec, mounts_of

SINGLE_NODE_LABEL: Final = "com.pyswarm.single-node"
"""On a volume, or on a service for all of its volumes."""

INFERRED: Final = "inferred"
"""The value with which the managers record that they have chosen one copy, and the user has not."""

_VALUES: Final = {"true": True, "false": False}


def label_for(volume: str) -> str:
    """Return the service label for one volume. Docker's client sends no labels of an external volume."""
    return f"{SINGLE_NODE_LABEL}.{volume}"


def labelled_choice(spec: ServiceSpec, mount: Mount) -> bool | None:
    """Return whether the labels ask for one copy, or None if they do not say. The most specific label wins."""
    values = (
        spec.labels.get(label_for(mount.source), ""),
        _volume_label(mount),
        spec.labels.get(SINGLE_NODE_LABEL, ""),
    )
    return next((_VALUES[value.lower()] for value in values if value.lower() in _VALUES), None)


def single_node_label_problems(spec: ServiceSpec) -> Iterator[Problem]:
    labels = [(SINGLE_NODE_LABEL, value) for value in map(_volume_label, mounts_of(spec.task_template)) if value]
    labels += [
        (name, value) for name, value in spec.labels.items() if name.startswith(SINGLE_NODE_LABEL) and value != INFERRED
    ]
    for name, value in labels:
        if value.lower() not in _VALUES:
            yield Problem(
                f"invalid value {value!r} of the label {name}",
                "Write true for one copy of the volume in the cluster, or false for a copy on each node.",
            )


def _volume_label(mount: Mount) -> str:
    return "" if mount.volume is None else mount.volume.labels.get(SINGLE_NODE_LABEL, "")
