"""Parse a service's companions: its init containers and sidecars, from Compose's `pre_start` and pyswarm's `sidecars`.

As in Compose, a step of `pre_start` inherits the service's environment, mounts and working directory. A step without an
image also inherits the service's image and user.
"""

from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.cli.compose.containers.container import ContainerContext, container_of
from pyswarm.cli.compose.deploy import resources_of
from pyswarm.cli.compose.document import FilePosition, Node, Sequence, Table, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import PRE_START, SIDECAR
from pyswarm.cli.compose.reader import Section
from pyswarm.common.specs.storage.step_volumes import INHERITS_LABEL, is_anonymous
from pyswarm.proto.model.spec import COMPANIONS_MAX, Companion, ContainerSpec, FileTarget
from pyswarm.proto.model.states import CompanionKind


class CompanionEntry(NamedTuple):
    """One entry of `pre_start` (a step) or of `sidecars`."""

    name: str
    section: Section
    location: FilePosition
    is_step: bool


def companion_entries(service: Section) -> list[CompanionEntry]:
    """Return a service's companions in the order in which they start. Raises InvalidStackFile."""
    if service.get("pre_start") is None and service.get("sidecars") is None:
        return []
    entries = []
    for index, item in enumerate(service.items("pre_start")):
        if not isinstance(item, Table):
            raise service.type_error("pre_start", item, "a list of mappings", "Write - command: ….")
        step = Section(item, f"{service.name('pre_start')}[{index}]")
        entries.append(CompanionEntry(step.text("name") or f"pre-start-{index}", step, item.location, is_step=True))
    if isinstance(node := service.get("sidecars"), Sequence) and not node.items:
        return entries
    sidecars = service.section("sidecars")
    return entries + [
        CompanionEntry(name, sidecars.section(name), sidecars.table.keys[name], is_step=False)
        for name in sidecars.table.entries
    ]


def companions_of(
    service: Section, main: ContainerSpec, context: ContainerContext, warnings: Warnings, *, has_one_task: bool
) -> tuple[Companion, ...]:
    """Return the companions of the container `main`, in the order of `companion_entries`. Raises InvalidStackFile."""
    entries = companion_entries(service)
    if len(entries) > COMPANIONS_MAX:
        message = f"{service.path} has {len(entries)} init containers and sidecars"
        raise failure(entries[COMPANIONS_MAX].location, message, f"Use at most {COMPANIONS_MAX}.")
    return tuple(
        _step(entry, main, context, warnings, has_one_task=has_one_task)
        if entry.is_step
        else _sidecar(entry, context, warnings)
        for entry in entries
    )


def map_container_tables(top: Table, change: Callable[[Section], Table]) -> Table:
    """Return a tree, which need not be valid, with `change` applied to each service and each of its companions."""

    def companion(node: Node, path: str) -> Node:
        return change(Section(node, path)) if isinstance(node, Table) else node

    def service(node: Node, path: str) -> Node:
        if not isinstance(node, Table):
            return node
        entries = dict(node.entries)
        if isinstance(steps := entries.get("pre_start"), Sequence):
            items = tuple(companion(step, f"{path}.pre_start[{index}]") for index, step in enumerate(steps.items))
            entries["pre_start"] = replace(steps, items=items)
        if isinstance(sidecars := entries.get("sidecars"), Table):
            entries["sidecars"] = _map_entries(sidecars, companion, f"{path}.sidecars")
        return change(Section(replace(node, entries=entries), path))

    services = top.entries.get("services")
    if not isinstance(services, Table):
        return top
    return replace(top, entries={**top.entries, "services": _map_entries(services, service, "services")})


def _map_entries(table: Table, change: Callable[[Node, str], Node], path: str) -> Table:
    return replace(table, entries={name: change(node, f"{path}.{name}") for name, node in table.entries.items()})


def _sidecar(entry: CompanionEntry, context: ContainerContext, warnings: Warnings) -> Companion:
    section = entry.section
    section.check_keys(SIDECAR, warnings)
    if not section.text("image"):
        raise failure(entry.location, f"{section.path} has no image", "Write image: NAME[:TAG].")
    container = container_of(section, section.section("resources"), context, warnings)
    return Companion(entry.name, CompanionKind.SIDECAR, container, resources_of(section, section, warnings))


def _step(
    entry: CompanionEntry, main: ContainerSpec, context: ContainerContext, warnings: Warnings, *, has_one_task: bool
) -> Companion:
    step = entry.section
    step.check_keys(PRE_START, warnings)
    is_sidecar = step.flag("sidecar")
    kind = CompanionKind.SIDECAR if is_sidecar else CompanionKind.INIT
    # Docker Compose refuses `per_replica: true`, but ignores extensions.
    is_per_replica = step.flag("x-per-replica") or step.flag("per_replica", default=is_sidecar)
    if not is_per_replica and not has_one_task:
        raise failure(
            entry.location,
            f"{step.path} would run once for all replicas, which is not supported",
            "Write x-per-replica: true to run it in each task, or make it a service with deploy.mode: replicated-job "
            "and name that in depends_on.",
        )
    if not is_per_replica:
        predicate = "runs before each task, also after a restart, not once for the service"
        warnings.add(entry.location, step.path, f"{predicate}: write x-per-replica: true to confirm")
    container = container_of(step, step.section("resources"), context, warnings)
    if step.flag("inherit", default=True):
        container = _inherit_from_main(container, main, step)
        for mount in filter(is_anonymous, () if has_one_task else main.mounts):
            predicate = f"does not share the volume at {mount.target}, which has no name"
            warnings.add(step.location, step.path, f"{predicate}: to share it, give it type: task and a source")
    container = replace(container, image=container.image or main.image)
    return Companion(entry.name, kind, container, resources_of(step, step, warnings), blocks_start=is_sidecar)


def _inherit_from_main(own: ContainerSpec, main: ContainerSpec, step: Section) -> ContainerSpec:
    """Return `own` with what it inherits from `main`. Its own variables, mounts and files take precedence."""
    own_values = {entry.partition("=")[0]: entry for entry in own.env}
    own_secrets = {secret.variable for secret in own.secrets}
    values = {entry.partition("=")[0]: entry for entry in main.env} | own_values
    targets = {mount.target.rstrip("/") for mount in own.mounts} | {config.path for config in own.configs}
    targets |= {secret.path for secret in own.secrets if not secret.variable}
    mounts = tuple(mount for mount in main.mounts if mount.target.rstrip("/") not in targets)
    secrets = (
        replace(secret, file=_without_signal(secret.file))
        for secret in main.secrets
        if (
            secret.variable not in own_secrets and secret.variable not in own_values
            if secret.variable
            else secret.path not in targets
        )
    )
    configs = (replace(cfg, file=_without_signal(cfg.file)) for cfg in main.configs if cfg.path not in targets)
    return replace(
        own,
        env=tuple(entry for name, entry in values.items() if name not in own_secrets),
        expand_variables=step.flag("expand_variables", default=main.expand_variables),
        labels={**own.labels, INHERITS_LABEL: "true"},
        dir=own.dir or main.dir,
        user=own.user or ("" if own.image else main.user),
        mounts=(*mounts, *own.mounts),
        secrets=(*secrets, *own.secrets),
        configs=(*configs, *own.configs),
    )


def _without_signal(file: FileTarget) -> FileTarget:
    """Drop the reload signal: it is meant for the service's main program, and might kill a different one."""
    return replace(file, signal="")
