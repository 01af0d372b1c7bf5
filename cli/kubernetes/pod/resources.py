"""Translate the `resources` of a pod's containers into limits, reservations and GPUs."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value
from pyswarm.cli.kubernetes.reader import Reader, suggestion
from pyswarm.common.validation.resources import MIN_MEMORY_BYTES
from pyswarm.common.values.units import NANO_CPUS_PER_CPU, format_bytes, format_exact_bytes, format_nano_cpus
from pyswarm.proto.model.confinement import LAYER_LIMIT_MIN_BYTES
from pyswarm.proto.model.resources import MEMORY_LIMIT_MIN_BYTES

GPU = "nvidia.com/gpu"
_STORAGE = "ephemeral-storage"
_SUPPORTED = ("cpu", "memory", _STORAGE, GPU)
_CPUS_MAX = 1_000_000

REQUIREMENTS = Fields(
    "ResourceRequirements",
    supported={
        "limits": f"`limits` for `cpu` and `memory`, `gpus` for `{GPU}`, and `storage_opt` for `{_STORAGE}`, "
        "which counts neither logs nor `emptyDir` volumes; other resources are refused",
        "requests": f"`reservations`; a limit without a request is also the request; `{_STORAGE}` is ignored with a "
        "warning",
    },
    refused={"claims": f"Request GPUs with limits: {{{GPU}: 1}}."},
)


@dataclass(frozen=True)
class ContainerResources:
    """Amounts by resource name, in CPUs, bytes or devices."""

    limits: Mapping[str, Fraction]
    requests: Mapping[str, Fraction]

    @property
    def gpus(self) -> int:
        return math.ceil(self.requests.get(GPU, 0))

    @property
    def layer_limit(self) -> str | None:
        size_bytes = math.ceil(self.limits.get(_STORAGE, 0))
        return format_exact_bytes(max(size_bytes, LAYER_LIMIT_MIN_BYTES)) if size_bytes else None

    def keys(self) -> Value:
        """Return the value of `deploy.resources`."""
        return {
            "limits": _amounts(self.limits, min_bytes=MEMORY_LIMIT_MIN_BYTES),
            "reservations": _amounts(self.requests, min_bytes=MIN_MEMORY_BYTES),
        }


def read_resources(spec: Reader, containers: Sequence[Reader]) -> dict[str, ContainerResources]:
    """Return the resources by container name. If a pod has one container, the pod's resources are its defaults."""
    pod = spec.child("resources", REQUIREMENTS)
    if pod and len(containers) > 1:
        spec.ignore("resources", "containers cannot share a limit; set resources for each container")
    defaults = [pod] if pod and len(containers) == 1 else []
    return {item.text("name"): _read([*defaults, item.child("resources", REQUIREMENTS)]) for item in containers}


def _read(levels: Sequence[Reader]) -> ContainerResources:
    limits: dict[str, Fraction] = {}
    requests: dict[str, Fraction] = {}
    for requirements in levels:
        limits |= _resource_list(requirements.child("limits"))
        requests |= _resource_list(requirements.child("requests"))
    last = levels[-1]
    for name, amount in requests.items():
        if name in limits and amount > limits[name]:
            last.child("requests").error(name, "is more than its limit", "Lower the request, or raise the limit.")
    for name, min_bytes in (("memory", MEMORY_LIMIT_MIN_BYTES), (_STORAGE, LAYER_LIMIT_MIN_BYTES)):
        if 0 < limits.get(name, 0) < min_bytes:
            last.child("limits").warn(name, f"is raised to the smallest limit, {format_bytes(min_bytes)}")
    if requests.get(_STORAGE):
        last.child("requests").ignore(_STORAGE, "disk space is not reserved")
    return ContainerResources(limits, limits | requests)


def _resource_list(resources: Reader) -> dict[str, Fraction]:
    amounts = {}
    for name in resources.table.entries:
        amount = resources.quantity(name)
        if amount is None:
            continue
        if name == "cpu" and amount > _CPUS_MAX:
            resources.type_error(name, "a number of CPUs, such as 2 or 500m")
        elif name in _SUPPORTED:
            amounts[name] = amount
        elif amount:
            is_extended = "/" in name or name.startswith("hugepages-")
            remedy = f"Remove it: only cpu, memory, {_STORAGE} and {GPU} can be requested." if is_extended else ""
            resources.error(name, "is not a supported resource", remedy or suggestion(name, _SUPPORTED))
    return amounts


def _amounts(amounts: Mapping[str, Fraction], *, min_bytes: int) -> Value:
    """Like Kubernetes, round up to a thousandth of a CPU and to a byte. Zero means none."""
    millis, size_bytes = math.ceil(amounts.get("cpu", 0) * 1000), math.ceil(amounts.get("memory", 0))
    return {
        "cpus": format_nano_cpus(millis * NANO_CPUS_PER_CPU // 1000) if millis else None,
        "memory": format_exact_bytes(max(size_bytes, min_bytes)) if size_bytes else None,
    }
