"""Keep `up` from hiding the data of a stack that `stack deploy` or another project has made (pure).

It also keeps a renamed service from starting beside the service that it replaces.

`up` labels each service with the project's own name. Paths cannot identify a project: a laptop and a CI job differ.
"""

from collections.abc import Collection, Iterator, Sequence
from itertools import product
from typing import Final

from msgspec.structs import replace

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.common.rules.storage.mount_claims import writes_data
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import FailedPrecondition, Option, Remedy
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL
from pyswarm.proto.model.spec import Mount, ServiceSpec, containers_of, mounts_of
from pyswarm.proto.model.states import MountType, PublishMode

MACHINE_LABEL: Final = "com.pyswarm.compose.machine"
"""On a service that `migrate` has moved from Compose: the constraint that keeps it on the machine with its files."""


def with_project_label(spec: ServiceSpec, project: str) -> ServiceSpec:
    return replace(spec, labels={**spec.labels, PROJECT_LABEL: project})


def with_machine_constraint(specs: Sequence[ServiceSpec], deployed: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    """Keep a migrated project on its machine, also its new services, until the user removes the constraint."""
    constraints = {
        spec.name: constraint
        for spec in deployed
        if (constraint := spec.labels.get(MACHINE_LABEL)) in spec.task_template.placement.constraints
    }
    released = {spec.name for spec in deployed} - constraints.keys()

    def constrained(spec: ServiceSpec) -> ServiceSpec:
        if not (constraint := constraints.get(spec.name, for_new_services)) or spec.name in released:
            return spec
        task = spec.task_template
        placement = replace(task.placement, constraints=tuple(dict.fromkeys((*task.placement.constraints, constraint))))
        labels = {**spec.labels, MACHINE_LABEL: constraint}
        return replace(spec, labels=labels, task_template=replace(task, placement=placement))

    for_new_services = next(iter(constraints.values()), None)
    return list(map(constrained, specs))


def check_own(project: Project, deployed: Sequence[ServiceSpec]) -> None:
    """A folder's name alone must not select a stack that happens to have the same name."""
    if deployed and all(spec.labels.get(PROJECT_LABEL) != project.default_name for spec in deployed):
        raise FailedPrecondition(
            f"stack {project.name} was not deployed from this project by `pyswarm up`",
            remedy=f"Nothing was changed. Look at it with `pyswarm stack services {project.name}`. "
            f"If it is the right one, name it before the verb: `pyswarm compose --name {project.name} VERB`.",
        )


def check_takeover(
    stack: str, project: str, specs: Sequence[ServiceSpec], deployed: Sequence[ServiceSpec], *, removed: Collection[str]
) -> None:
    """Raise FailedPrecondition if the deploy detaches data from foreign services, or gives it to another program."""
    foreign = [spec for spec in deployed if spec.labels.get(PROJECT_LABEL) != project]
    problems = [*detached_data(specs, foreign, removed=removed), *_data_of_other_programs(specs, foreign)]
    if not problems:
        return
    if any(MACHINE_LABEL in spec.labels for spec in foreign):
        raise FailedPrecondition(
            "\n".join((f"stack {stack} was migrated from Compose, and this deploy would affect its data:", *problems)),
            remedy="Nothing was changed. Mount the same volumes and paths in the Compose file. For a path in the "
            "project's folder, add `x-pyswarm: {./PATH: host}` at the top level, and run `up` in that folder on its "
            "machine. For an anonymous volume, add `x-pyswarm: data` to the mount.",
        )
    other = next(filter(None, (spec.labels.get(PROJECT_LABEL) for spec in foreign)), "")
    origin = f"belongs to the project {other}" if other else "was not deployed by `pyswarm up`"
    raise FailedPrecondition(
        "\n".join((f"stack {stack} {origin}, and this deploy would affect its data:", *problems)),
        remedy=Remedy(
            "Nothing was changed. Deploy beside it with `",
            Option("--name", "OTHER"),
            "`, or mount the same data in the Compose file. `",
            Option("--take-over"),
            "` replaces the services anyway; their data stays on its nodes.",
        ),
    )


def check_renamed(specs: Sequence[ServiceSpec], orphans: Sequence[ServiceSpec]) -> None:
    """Raise FailedPrecondition if one of the new services `specs` cannot run beside its predecessor.

    `orphans` are the services that keep running although the Compose file no longer defines them.
    """
    for spec, orphan in product(specs, orphans):
        if ports := _ingress_ports(spec) & _ingress_ports(orphan):
            conflict = f"still publishes port {min(ports)}, which {spec.name} needs"
        elif volumes := _data_writes(spec) & _data_writes(orphan):
            conflict = f"still runs, and {spec.name} would run the same program on its data in {min(volumes)[0]}"
        else:
            continue
        raise FailedPrecondition(
            f"the Compose file no longer defines {orphan.name}, but that service {conflict}",
            remedy=Remedy(
                "Nothing was changed. If you have renamed the service, add `",
                Option("--remove-orphans"),
                "`; with `",
                Option("--dry-run"),
                "`, it shows which services it removes.",
            ),
        )


def _ingress_ports(spec: ServiceSpec) -> set[str]:
    ports = (port for port in spec.endpoint_spec.ports if port.publish_mode is PublishMode.INGRESS)
    return {f"{port.published_port}/{port.protocol}" for port in ports if port.published_port}


def _data_writes(spec: ServiceSpec) -> set[tuple[str, ...]]:
    """Return the source and target of each writable mount, followed by the image and command that write it."""
    return {
        (mount.source, mount.target, _program_of(container.image, spec), *container.command, *container.args)
        for container in containers_of(spec.task_template)
        for mount in container.mounts
        if writes_data(mount) and "{{" not in mount.source
    }


def detached_data(
    specs: Sequence[ServiceSpec], deployed: Sequence[ServiceSpec], *, removed: Collection[str]
) -> Iterator[str]:
    """Yield a line for each volume or host path that a deployed service writes and would no longer mount."""
    by_name = {spec.name: spec for spec in specs}
    for old in deployed:
        if old.name not in by_name and old.name not in removed:
            continue
        # A removed service may have become another one, or a sidecar.
        successors = [by_name[old.name]] if old.name in by_name else specs
        sources = {mount.source for spec in successors for mount in mounts_of(spec.task_template)}
        for mount in filter(writes_data, mounts_of(old.task_template)):
            if mount.source not in sources:
                yield f"service {old.name} would no longer have {_describe(mount)} at {mount.target}"


def _data_of_other_programs(specs: Sequence[ServiceSpec], foreign: Sequence[ServiceSpec]) -> Iterator[str]:
    """Find the volumes of another project that a different image would write, such as a `db-data` of both."""
    writers: dict[str, set[str]] = {}
    for source, program in _writers([spec for spec in foreign if PROJECT_LABEL in spec.labels]):
        writers.setdefault(source, set()).add(program)
    for source, program in dict.fromkeys(_writers(specs)):
        if source in writers and program not in writers[source]:
            yield f"{program} would write {source}, which has the data of {', '.join(sorted(writers[source]))}"


def _writers(specs: Sequence[ServiceSpec]) -> Iterator[tuple[str, str]]:
    """Yield the source of each writable mount, with the repository of the image that writes it."""
    for container in (container for spec in specs for container in containers_of(spec.task_template)):
        program = parse_reference(container.image).repository.removeprefix("library/")
        yield from ((mount.source, program) for mount in container.mounts if writes_data(mount))


def _describe(mount: Mount) -> str:
    return f"the {'host path' if mount.type is MountType.BIND else 'volume'} {mount.source}"


def _program_of(image: str, spec: ServiceSpec) -> str:
    """A built image is named after its service, so its name does not tell one program from another."""
    is_built = image.startswith(f"{spec.labels.get(STACK_LABEL, '')}_") and "/" not in image
    return "" if is_built else parse_reference(image).repository
