"""Exclusive GPUs for tasks: a request for a number of GPUs also reserves that many (pure).

The scheduler assigns generic resources by name, and the agent requests exactly those from the runtime. Requests for all
GPUs, or for specific ones, reserve nothing: the tasks on a node share them.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from msgspec.structs import replace

from pyswarm.proto.errors import Problem
from pyswarm.proto.model.confinement import GPU, OF_CONTAINER, Confinement
from pyswarm.proto.model.resources import GenericResource, ResourceRequirements
from pyswarm.proto.model.spec import ContainerSpec, TaskSpec
from pyswarm.proto.model.states import CompanionKind


def requested_gpu_count(confinement: Confinement | None) -> int:
    return sum(max(0, request.count) for request in confinement.device_requests) if confinement else 0


def with_gpus_reserved(task: TaskSpec, *, before: int = 0) -> TaskSpec:
    """Return the task with each container's requested number of GPUs reserved.

    `before` is the number that the main container requested previously.
    """
    companions = tuple(replace(c, resources=_with_gpus(c.container_spec, c.resources, 0)) for c in task.companions)
    return replace(task, resources=_with_gpus(task.container_spec, task.resources, before), companions=companions)


def _with_gpus(container: ContainerSpec, resources: ResourceRequirements, previous_count: int) -> ResourceRequirements:
    count, reserved = requested_gpu_count(container.confinement), resources.reservations
    if not count and not previous_count:
        return resources
    others = tuple(need for need in reserved.generic if need.kind != GPU)
    generic = (*others, GenericResource(GPU, count)) if count else others
    return replace(resources, reservations=replace(reserved, generic=generic))


def units_by_container(task: TaskSpec, assigned: Sequence[GenericResource]) -> list[tuple[GenericResource, ...]]:
    """Divide a task's generic resources among its containers, in the order of `containers_of`.

    Containers that run at the same time get different units. An init container's units are reused after it exits.
    """
    if not task.companions:
        return [tuple(assigned)]
    used_counts: Counter[str] = Counter()

    def allocate(needs: Iterable[GenericResource]) -> Iterator[GenericResource]:
        for need in needs:
            named = [unit for unit in assigned if unit.kind == need.kind and unit.name]
            yield from named[used_counts[need.kind] :][: need.count] if named else [need]

    allocations = []
    for companion in task.companions:
        needs = companion.resources.reservations.generic
        allocations.append(tuple(allocate(needs)))
        if companion.kind is CompanionKind.SIDECAR:
            used_counts.update({need.kind: need.count for need in needs})
    return [tuple(allocate(task.resources.reservations.generic)), *allocations]


def with_gpus_named(confinement: Confinement, assigned: Iterable[GenericResource]) -> Confinement:
    """Return a task's confinement with the GPU count replaced by the names of the assigned GPUs."""
    names = (resource.name for resource in assigned if resource.kind == GPU and resource.name)
    requests = tuple(
        replace(request, count=0, ids=tuple(islice(names, request.count))) if request.count > 0 else request
        for request in confinement.device_requests
    )
    return replace(confinement, device_requests=requests)


def task_problems(task: TaskSpec) -> Iterator[Problem]:
    """Yield the settings that are allowed for a standalone container but not for a task."""
    yield from _container_problems(task.container_spec, task.resources)
    for companion in task.companions:
        for problem in _container_problems(companion.container_spec, companion.resources):
            yield Problem(f"container {companion.name}: {problem.message}", problem.remedy)


def _container_problems(container: ContainerSpec, resources: ResourceRequirements) -> Iterator[Problem]:
    confinement = container.confinement or Confinement()
    reserved = sum(need.count for need in resources.reservations.generic if need.kind == GPU)
    if (count := requested_gpu_count(confinement)) > reserved:
        yield Problem(
            f"each task requests {count} GPUs, but {reserved} are reserved", f"Reserve the resource {GPU}={count}."
        )
    for mode in (confinement.pid_namespace, confinement.ipc_namespace):
        if mode.startswith(OF_CONTAINER):
            yield Problem(f"a task cannot join the namespace of {mode}", "Use host, or run both in one container.")
