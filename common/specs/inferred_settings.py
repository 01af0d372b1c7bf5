"""The labels with which a service leaves its restarts or its update order to what its program does (pure).

A client sets them where the user has written neither. They are no part of the task template, so a service that gains
one keeps its tasks, and a completed step does not run again.
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.proto.model.spec import ServiceSpec

RESTART_LABEL: Final = "com.pyswarm.restart"
"""With AUTO, a program that fails is restarted only if it has passed a health check or has listened on a port."""

ORDER_LABEL: Final = "com.pyswarm.update-order"
"""With AUTO, an only replica that does not listen on a port stops first, although the order is start-first."""

AUTO: Final = "auto"


def is_inferred(spec: ServiceSpec, label: str) -> bool:
    return spec.labels.get(label) == AUTO


def with_inferred(spec: ServiceSpec, label: str) -> ServiceSpec:
    return replace(spec, labels={**spec.labels, label: AUTO})


def without_inferred(spec: ServiceSpec, label: str) -> ServiceSpec:
    return replace(spec, labels={key: value for key, value in spec.labels.items() if key != label})
