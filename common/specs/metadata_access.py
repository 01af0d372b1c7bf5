"""The label with which a service or a standalone container asks for its node's cloud metadata service (pure)."""

from collections.abc import Iterator, Mapping
from typing import Final

from pyswarm.proto.errors import Problem
from pyswarm.proto.model.networks import MetadataAccess
from pyswarm.proto.model.spec import ServiceSpec, containers_of

METADATA_LABEL: Final = "com.pyswarm.metadata-access"

_VALUES: Final = {"true": MetadataAccess.ALLOWED, "false": MetadataAccess.DENIED}


def labelled_access(labels: Mapping[str, str]) -> MetadataAccess | None:
    return _VALUES.get(labels.get(METADATA_LABEL, ""))


def requested_access(spec: ServiceSpec) -> MetadataAccess | None:
    """A container's label counts too, because a Compose file has `labels` in both places. The service's comes first."""
    for labels in (spec.labels, *(container.labels for container in containers_of(spec.task_template))):
        if (access := labelled_access(labels)) is not None:
            return access
    return None


def metadata_label_problems(labels: Mapping[str, str]) -> Iterator[Problem]:
    if METADATA_LABEL in labels and labelled_access(labels) is None:
        yield Problem(f"invalid value {labels[METADATA_LABEL]!r} of the label {METADATA_LABEL}", "Use true or false.")
