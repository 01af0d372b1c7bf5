"""Translate a Kubernetes pod template into the keys of a stack file's service (pure).

`pod_spec.py` is the entry point. Each module declares the field tables of the types that it translates. Workloads,
Services and the objects that a pod refers to belong to the parent package (`../pod_interface.py`).
"""

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.pod import (
    containers,
    downward_api,
    environment,
    lifecycle,
    network,
    placement,
    pod_spec,
    probes,
    projections,
    resources,
    security,
    volume_mounts,
    volumes,
)
from pyswarm.cli.kubernetes.pod.pod_spec import translate_pod

__all__ = ["POD_TABLES", "translate_pod"]

POD_TABLES: tuple[Fields, ...] = (
    *pod_spec.TABLES,
    *containers.TABLES,
    *environment.TABLES,
    *downward_api.TABLES,
    *probes.TABLES,
    *lifecycle.TABLES,
    *resources.TABLES,
    *security.TABLES,
    *volume_mounts.TABLES,
    *volumes.TABLES,
    *projections.TABLES,
    *network.TABLES,
    *placement.TABLES,
)
"""The classification of all fields, in the order of the reference page."""
