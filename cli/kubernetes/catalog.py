"""All field tables, in the order of docs/reference/kubernetes.md, which is generated from them."""

from collections.abc import Mapping

from pyswarm.cli.kubernetes import kinds, selectors
from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.network import ingress, policies, services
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
from pyswarm.cli.kubernetes.storage import claims
from pyswarm.cli.kubernetes.workloads import api_access, autoscalers, rollout, tables


def _tables_of(*modules: object) -> tuple[Fields, ...]:
    return tuple(value for module in modules for value in vars(module).values() if _is_specific_table(value))


def _is_specific_table(value: object) -> bool:
    """Whether a module's variable is a field table, other than the general tables that many modules import."""
    return isinstance(value, Fields) and value is not kinds.METADATA and value is not kinds.OBJECT


TABLES: Mapping[str, tuple[Fields, ...]] = {
    "All objects": (kinds.METADATA, *_tables_of(selectors)),
    "Workloads": _tables_of(tables),
    "Pods": (
        pod_spec.POD_SPEC,
        *_tables_of(containers, environment, downward_api, probes, lifecycle, resources, security),
        *_tables_of(volume_mounts, volumes, projections, network, placement),
    ),
    "Services, Ingresses and network policies": _tables_of(services, ingress, policies),
    "ConfigMaps, Secrets and claims": (kinds.CONFIG_MAP, kinds.SECRET, *_tables_of(claims)),
    "Autoscalers, disruption budgets and role bindings": _tables_of(autoscalers, rollout, api_access),
}
