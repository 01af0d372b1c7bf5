"""Look up objects by user input: an id, a name, a hostname or a unique id prefix (pure)."""

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from pyswarm.manager.allocator.users import present_networks
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.docker.shown_ids import shown_id
from pyswarm.proto.codec.name_resolution import (
    id_in,
    may_be_shown_id,
    resolve,
    service_in,
    task_candidate,
)
from pyswarm.proto.entropy import ID_LENGTH
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.objects import Config, Network, Node, Secret, Service, Task

T = TypeVar("T", Service, Node, Secret, Config, Network)


def one_service(seen: Snapshot, wanted: str) -> Service:
    """Return the service with this id, name or unique id prefix. Raises NotFound, InvalidArgument when ambiguous."""
    found = seen.service(wanted) or seen.service_by_name(wanted)
    if found is not None:
        return found
    return _only([s for s in seen.services() if wanted and s.id.startswith(wanted)], "service", wanted)


def find_services(seen: Snapshot, wanted: Sequence[str]) -> list[Service]:
    """Return the services named by `wanted`, in that order; all of them, sorted by name, when it is empty."""
    if not wanted:
        return sorted(seen.services(), key=lambda s: (s.spec.name.casefold(), s.id))
    return [one_service(seen, name) for name in wanted]


def in_stack(services: Iterable[Service], stack: str) -> list[Service]:
    return [s for s in services if not stack or s.stack == stack]


def nodes_called(seen: Snapshot, name: str) -> list[Node]:
    """Return the nodes with this id, hostname or name of their spec."""
    return [n for n in seen.nodes() if name in (n.id, n.description.hostname, n.spec.name)]


def one_node(seen: Snapshot, wanted: str) -> Node:
    """Return the node with this id, hostname or unique id prefix. Raises NotFound, InvalidArgument when ambiguous."""
    found = seen.node(wanted)
    if found is not None:
        return found
    by_name = nodes_called(seen, wanted) if wanted else []
    if by_name:
        return _only(by_name, "node", wanted)
    return _only([n for n in seen.nodes() if wanted and n.id.startswith(wanted)], "node", wanted)


def find_nodes(seen: Snapshot, wanted: Sequence[str]) -> list[Node]:
    """Return the nodes named by `wanted`, in that order; all of them, sorted by hostname, when it is empty."""
    if not wanted:
        return sorted(seen.nodes(), key=lambda n: (n.description.hostname, n.id))
    return [one_node(seen, name) for name in wanted]


def find_tasks(seen: Snapshot, wanted: Sequence[str]) -> list[Task]:
    """Return the tasks whose ids equal or begin with any of `references`, sorted by id.

    The container ids shown by the Docker API match too. Scans all tasks unless every reference is a full id, so do not
    call it on the event loop.
    """
    found = {id: task for id in wanted if (task := seen.task(id)) is not None}
    if prefixes := tuple(id for id in wanted if id not in found and 0 < len(id) < ID_LENGTH):
        found |= {task.id: task for task in seen.tasks_unordered() if task.id.startswith(prefixes)}
    if digests := tuple(id for id in wanted if id not in found and may_be_shown_id(id)):
        found |= {task.id: task for task in seen.tasks_unordered() if shown_id(task.id).startswith(digests)}
    return [found[id] for id in sorted(found)]


def resolve_task(snapshot: Snapshot, reference: str) -> Task | None:
    """Return the task that a name, slot, id or prefix means. Raises InvalidArgument when it is ambiguous."""
    service_name = service_in(reference)
    service = snapshot.service(service_name) or snapshot.service_by_name(service_name)
    tasks = snapshot.tasks_of_service(service.id) if service else find_tasks(snapshot, [id_in(reference)])
    candidates = [
        task_candidate(
            task,
            snapshot.service(task.service_id),
            snapshot.node(task.node_id),
            former_name=revision.service_name if (revision := snapshot.revision_of(task)) else "",
        )
        for task in tasks
    ]
    match = resolve(reference, candidates)
    return snapshot.task(match.id) if match else None


def one_secret(seen: Snapshot, wanted: str) -> Secret:
    """Return the secret with this id, name or unique id prefix. Raises NotFound, InvalidArgument when ambiguous."""
    found = seen.secret(wanted) or seen.secret_by_name(wanted)
    return found or _only([s for s in seen.secrets() if wanted and s.id.startswith(wanted)], "secret", wanted)


def find_secrets(seen: Snapshot, wanted: Sequence[str]) -> list[Secret]:
    """Return the secrets named by `wanted`, in that order; all of them, sorted by name, when it is empty."""
    if not wanted:
        return sorted(seen.secrets(), key=lambda s: (s.spec.name.casefold(), s.id))
    return [one_secret(seen, name) for name in wanted]


def one_config(seen: Snapshot, wanted: str) -> Config:
    """Return the config with this id, name or unique id prefix. Raises NotFound, InvalidArgument when ambiguous."""
    found = seen.config(wanted) or seen.config_by_name(wanted)
    return found or _only([c for c in seen.configs() if wanted and c.id.startswith(wanted)], "config", wanted)


def find_configs(seen: Snapshot, wanted: Sequence[str]) -> list[Config]:
    """Return the configs named by `wanted`, in that order; all of them, sorted by name, when it is empty."""
    if not wanted:
        return sorted(seen.configs(), key=lambda c: (c.spec.name.casefold(), c.id))
    return [one_config(seen, name) for name in wanted]


def one_network(seen: Snapshot, wanted: str, is_shown: Callable[[Network], bool] = lambda _: True) -> Network:
    """Return the network with this id, name or unique id prefix, among those visible to the caller.

    Raises NotFound, InvalidArgument when ambiguous.
    """
    for found in (seen.find(Network, wanted), seen.named(Network, wanted)):
        if found is not None and not found.is_going and is_shown(found):
            return found
    alike = [n for n in present_networks(seen) if wanted and n.id.startswith(wanted) and is_shown(n)]
    return _only(alike, "network", wanted)


def find_networks(seen: Snapshot, wanted: Sequence[str], is_shown: Callable[[Network], bool]) -> list[Network]:
    """Return the networks named by `wanted`, in that order; all that are shown, sorted by name, when it is empty."""
    if not wanted:
        return sorted(filter(is_shown, present_networks(seen)), key=lambda n: (n.spec.name.casefold(), n.id))
    return [one_network(seen, name, is_shown) for name in wanted]


def _only(found: Sequence[T], kind: str, wanted: str) -> T:
    if not found:
        raise NotFound(f"no such {kind}: {wanted}", remedy=f"`pyswarm {kind} ls` lists what there is.")
    if len(found) > 1:
        ids = ", ".join(o.id for o in found[:5])
        raise InvalidArgument(f"{wanted} names {len(found)} {kind}s: {ids}", remedy="Give the whole id.")
    return found[0]
