"""Combine the services that `network_mode: service:NAME` joins into one service with sidecars (pure).

The owner of the network keeps its name, networks and ports. The services that join it, its guests, become containers of
its tasks, so they also share its replicas, its placement and its updates.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.document import Node, Scalar, Sequence, Table, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import SERVICE, SIDECAR
from pyswarm.cli.compose.reader import Section, did_you_mean
from pyswarm.cli.compose.trees import content_of, services_of, with_entries, without_keys
from pyswarm.proto.errors import Option, Remedy

_CONDITIONS: Final = ("service_started", "service_healthy", "service_completed_successfully")
"""From the weakest to the strongest."""

_NETWORK_SETTINGS: Final = ("hostname", "domainname", "dns", "dns_opt", "dns_search", "extra_hosts", "sysctls")
_TASK_SETTINGS: Final = ("shm_size", "logging", "stop_grace_period", "drain_delay", "platform", "fs_group")
_HANDLED_KEYS: Final = frozenset(
    {"network_mode", "ports", "links", "depends_on", "deploy", "scale", "restart", "sidecars", "pull_policy"}
    | {*_NETWORK_SETTINGS, *_TASK_SETTINGS, *SERVICE.ignored}
)
"""The keys of a guest that do not go into its container."""


class ContainerPlace(NamedTuple):
    """Where a service of the file runs: the key of the service that has its container, and the container's name."""

    service: str
    container: str


def sidecar_places(project: Project) -> dict[str, ContainerPlace]:
    """Return the place of each guest, by its key. `project` is from before `with_compose_networking`.

    The owner's own container is named after its key too. Raises InvalidStackFile.
    """
    services = Section(project.tree, "").section("services")
    places = {}
    for key in services.table.entries:
        chain = [key]
        while joined := _joined_service(project, services.section(chain[-1]), "network_mode"):
            if joined in chain:
                message = (
                    f"{services.name(key)}.network_mode: {' joins '.join((*chain, joined))}, so none has a network"
                )
                location = services.section(key).table.keys["network_mode"]
                raise failure(location, message, "Remove network_mode from one of them.")
            chain.append(joined)
        if len(chain) > 1:
            places[key] = ContainerPlace(chain[-1], container_name_of(key))
    return places


def running_services(project: Project) -> dict[str, str]:
    """Map each key to that of the service which has its container. Raises like `sidecar_places`."""
    places = sidecar_places(project)
    return {key: places[key].service if key in places else key for key in services_of(project.tree)}


def container_name_of(key: str) -> str:
    return key.replace(".", "_")


def with_sidecars(project: Project, places: Mapping[str, ContainerPlace], warnings: Warnings) -> Table:
    """Return the project's `services` with each guest moved into its owner. Raises InvalidStackFile."""
    services = Section(project.tree, "").section("services")
    owners = running_services(project)
    sections = {key: _without_joined_namespaces(project, services.section(key), owners, warnings) for key in owners}
    groups: dict[str, dict[str, Section]] = {key: {key: sections[key]} for key in owners if key not in places}
    for key, place in places.items():
        if _replicas(sections[key]):
            groups[place.service][key] = sections[key]
    combined = {}
    for key, members in groups.items():
        table = _combined(members, warnings) if len(members) > 1 else members[key].table
        combined[key] = _with_redirected_references(table, members, owners) if places else table
    return with_entries(without_keys(services.table, places), combined)


def with_dependencies(service: Table, dependencies: Mapping[str, Section]) -> Table:
    if not dependencies:
        return without_keys(service, ["depends_on"])
    tables = {name: options.table for name, options in dependencies.items()}
    table = Table(tables, {name: options.location for name, options in tables.items()}, service.location)
    return with_entries(service, {"depends_on": table})


def _joined_service(project: Project, service: Section, key: str) -> str:
    """Return the service that `service:NAME` or `container:NAME` under `key` refers to; "" for any other value."""
    mode = service.text(key)
    kind, _, name = mode.partition(":")
    if kind not in ("service", "container") or not name:
        return ""
    services = Section(project.tree, "").section("services")
    for other in services.table.entries:
        container_names = (services.section(other).text("container_name"), f"{project.name}-{other}-1")
        if name in ((other,) if kind == "service" else (*container_names, f"{project.default_name}-{other}-1")):
            return other
    location, subject = service.table.keys[key], f"{service.name(key)}: {mode}"
    if kind == "container":
        remedy = "Define that container as a service of this project, and write service:NAME."
        raise failure(location, f"{subject} is outside this project, and may run on another node", remedy)
    if name in project.inactive_services:
        raise failure(
            location,
            f"{subject} is in no active profile",
            Remedy("Activate its profile with ", Option("--profile"), "."),
        )
    raise failure(location, f"{subject}: no such service", did_you_mean(name, services.table.entries))


def _without_joined_namespaces(
    project: Project, service: Section, owners: Mapping[str, str], warnings: Warnings
) -> Section:
    """The containers of a task share /dev/shm, which is what `ipc` is mostly used for, but not their processes."""
    if other := _joined_service(project, service, "pid"):
        raise failure(
            service.table.keys["pid"],
            f"{service.name('pid')}: a container cannot see the processes of service {other}",
            "Run both programs in one container, or remove pid if this one works without it.",
        )
    if not (other := _joined_service(project, service, "ipc")):
        return service
    location = service.table.keys["ipc"]
    if owners[other] != owners[service.path.removeprefix("services.")]:
        raise failure(
            location,
            f"{service.name('ipc')}: service {other} may run on another node, so they cannot share memory",
            f"Add `network_mode: service:{other}`: both then run in one task, and share /dev/shm.",
        )
    warnings.add(location, f"{service.name('ipc')}:", "only /dev/shm is shared, and not System V IPC")
    return Section(without_keys(service.table, ["ipc"]), service.path)


def _replicas(guest: Section) -> int:
    count = guest.section("deploy").integer("replicas", guest.integer("scale", 1))
    if count > 1:
        message = f"{guest.path} joins another service's network, so it runs once in each task of that service"
        raise failure(guest.table.keys["network_mode"], message, "Set the number of replicas on that service.")
    return count


def _combined(members: Mapping[str, Section], warnings: Warnings) -> Table:
    """Return the service for an owner, which is the first of `members`, and its guests."""
    (owner_key, owner), *guests = members.items()
    table = owner.table
    for _, guest in guests:
        table = _with_task_settings(table, guest, warnings)
    sidecars = {container_name_of(key): _container(guest) for key, guest in guests}
    waiting = [key for key, guest in guests if _waits_until_healthy(guest, owner_key)]
    main_key = owner_key
    if waiting and owner.get("pre_start") is None:
        # The main container starts last, so the owner must become a step to be healthy before its guests start.
        main_key = waiting[-1]
        table = _with_owner_as_step(Section(table, owner.path), owner_key, sidecars.pop(container_name_of(main_key)))
    elif waiting:
        reason = f"{owner_key} has pre_start steps, so the services in its network start before it"
        members[waiting[0]].ignore("depends_on", reason, warnings)
    for key, member in members.items():
        if key != main_key and member.text("restart").partition(":")[0] in ("no", "on-failure"):
            member.ignore("restart", "it runs as a sidecar, which is restarted whenever it exits", warnings)
    name = Scalar(owner.text("main_container") or container_name_of(main_key), owner.location, is_plain=False)
    all_sidecars = with_entries(Section(table, owner.path).section("sidecars").table, sidecars)
    return with_entries(table, {"sidecars": all_sidecars, "main_container": name})


def _with_task_settings(table: Table, guest: Section, warnings: Warnings) -> Table:
    """Add what a guest says about the whole task to its owner's `table`."""
    for key in ("networks", "pre_start", "sidecars"):
        if guest.get(key) is not None:
            message = f"{guest.name(key)} cannot be combined with network_mode: {guest.text('network_mode')}"
            raise failure(guest.table.keys[key], message, "Move it to the service whose network this one joins.")
    owner, additions = Section(table, ""), dict[str, Node]()
    for key in (*_NETWORK_SETTINGS, *_TASK_SETTINGS):
        if (node := guest.get(key)) is not None and owner.get(key) is None:
            additions[key] = node
        elif node is not None and content_of(node) != content_of(table.entries[key]):
            guest.ignore(key, "the service whose network it joins sets another value for the whole task", warnings)
    for key in filter(guest.items, ("ports", "links")):
        additions[key] = Sequence((*owner.items(key), *guest.items(key)), guest.table.keys[key])
    deploy = guest.section("deploy")
    for key in deploy.table.entries:
        if key not in ("resources", "replicas"):
            deploy.ignore(key, "set it on the service whose network this one joins", warnings)
    return with_entries(table, additions)


def _container(service: Section) -> Table:
    container = without_keys(service.table, _HANDLED_KEYS)
    resources = service.section("deploy").get("resources")
    return container if resources is None else with_entries(container, {"resources": resources})


def _waits_until_healthy(guest: Section, owner_key: str) -> bool:
    options = guest.options_by_name("depends_on").get(owner_key)
    return options is not None and options.text("condition") == "service_healthy"


def _with_owner_as_step(owner: Section, key: str, main: Table) -> Table:
    """Return the service with `main` as its main container, and its own as a sidecar that blocks the start."""
    location, deploy = owner.location, owner.section("deploy").table
    container_keys = (SIDECAR.supported | {"post_start"}) & owner.table.entries.keys()
    step = without_keys(_container(owner), owner.table.entries.keys() - container_keys)
    texts = {"name": container_name_of(key), "sidecar": "true", "inherit": "false"}
    step = with_entries(step, {name: Scalar(text, location, is_plain=False) for name, text in texts.items()})
    deploy = without_keys(deploy, ["resources"])
    if "resources" in main.entries:
        deploy = with_entries(deploy, {"resources": main.entries["resources"]})
    task_keys = without_keys(owner.table, container_keys - {"userns_mode"})  # the main container's applies to all
    service = with_entries(task_keys, without_keys(main, ["resources"]).entries)
    return with_entries(service, {"pre_start": Sequence((step,), location), "deploy": deploy})


def _with_redirected_references(table: Table, members: Mapping[str, Section], owners: Mapping[str, str]) -> Table:
    """Give a service the dependencies of all its `members`, and make its references to guests lead to their owners."""
    dependencies: dict[str, Section] = {}
    for key, member in members.items():
        for name, options in member.options_by_name("depends_on").items():
            target = owners.get(name, name)
            if options.text("condition") == _CONDITIONS[-1] and (target != name or target == owners[key]):
                raise failure(
                    options.location,
                    f"{member.path} waits for {name} to complete, but the services in one network run in one task",
                    f"Make {name} a step under `pre_start` of the service whose network it needs.",
                )
            if target != owners[key]:
                dependencies[target] = max(dependencies.get(target, options), options, key=_strength)
    table = with_dependencies(table, dependencies)
    if not isinstance(links := table.entries.get("links"), Sequence):
        return table
    items = tuple(_redirected_link(link, owners) for link in links.items)
    return with_entries(table, {"links": Sequence(items, links.location)})


def _strength(options: Section) -> tuple[int, bool]:
    rank = options.choice("condition", {name: rank for rank, name in enumerate(_CONDITIONS)}, 0)
    return rank, options.flag("required", default=True)


def _redirected_link(link: Node, owners: Mapping[str, str]) -> Node:
    if not isinstance(link, Scalar):
        return link
    target, _, alias = link.text.partition(":")
    return (
        Scalar(f"{owners[target]}:{alias or target}", link.location) if owners.get(target, target) != target else link
    )
