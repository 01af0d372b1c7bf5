"""Helpers for Docker's JSON: the metadata and resources that cluster objects share, and dropping empty fields."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.proto.model.objects import Cluster, Config, Network, Node, Secret, Service, Task
from pyswarm.proto.model.resources import PIDS_MAX, GenericResource, Resources

if TYPE_CHECKING:
    from pyswarm.proto.model.volumes import ManagedVolume

Json = dict[str, Any]

_EMPTY: Final[tuple[object, ...]] = (None, "", 0, [], {})


def meta_json(stored: "Service | Node | Task | Network | Secret | Config | Cluster | ManagedVolume") -> Json:
    return {
        "ID": stored.id,
        "Version": {"Index": stored.version},
        "CreatedAt": rfc3339_micros(stored.created_at),
        "UpdatedAt": rfc3339_micros(stored.updated_at),
    }


def without_empty(fields: Mapping[str, Any]) -> Json:
    return {key: value for key, value in fields.items() if value or value not in _EMPTY}


def resources_json(resources: Resources) -> Json:
    return without_empty(
        {
            "NanoCPUs": resources.nano_cpus,
            "MemoryBytes": resources.memory_bytes,
            "Pids": resources.pids if resources.pids < PIDS_MAX else 0,
            "GenericResources": [generic_resource_json(resource) for resource in resources.generic],
        }
    )


def generic_resource_json(resource: GenericResource) -> Json:
    kind = "NamedResourceSpec" if resource.name else "DiscreteResourceSpec"
    return {kind: {"Kind": resource.kind, "Value": resource.name or resource.count}}
