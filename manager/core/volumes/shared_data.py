"""Which services of a stack share host folders or single-node volumes, directly or through others (pure).

scheduler/mounts/folder_placement.py begins such a group on one node.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Literal

from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.rules.storage.host_folders import is_to_create, shared_folders
from pyswarm.common.specs.storage.volume_options import single_node_volumes
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.manager.core.volumes.locations import keeps_data
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec

_Key = tuple[Literal["service", "volume", "at", "below"], str, bool]
"""Selects services by their name, a volume, or a folder at or below a path. True selects only the folder's writers."""


class DataGroup:
    """Services that share data, nearest first. What they have in common is computed once."""

    def __init__(self, members: list[Service]) -> None:
        self.members = members

    @cached_property
    def paths(self) -> list[str]:
        return sorted({path for member in self.members for path in _plain_folders(member.spec)})

    @cached_property
    def new_paths(self) -> list[str]:
        specs = (member.spec for member in self.members)
        return [path for spec in specs for path in _plain_folders(spec) if is_to_create(spec, path)]

    @cached_property
    def written_paths(self) -> frozenset[str]:
        return frozenset(path for member in self.members for path in host_data_paths(member.spec.task_template))

    @cached_property
    def members_with_volumes(self) -> list[Service]:
        return [member for member in self.members if keeps_data(member.spec.task_template)]

    @cached_property
    def constraints(self) -> set[tuple[str, ...]]:
        return {tuple(member.spec.task_template.placement.constraints) for member in self.members}


class SharedData:
    """An index of services by their data, so that finding a group costs no more than reading its members."""

    def __init__(self, services: Iterable[Service]) -> None:
        self._index: defaultdict[_Key, list[Service]] = defaultdict(list)
        self._groups: dict[frozenset[_Key], DataGroup] = {}
        self._keys_of: dict[str, frozenset[_Key]] = {}
        for service in services:
            keys = self._keys_of[service.spec.name] = frozenset(_index_keys(service.spec))
            for key in keys:
                self._index[key].append(service)

    def group_of(self, spec: ServiceSpec) -> DataGroup:
        """Return the service of `spec` and all that share data with it. `spec` may be of an earlier version."""
        keys = list(_partner_keys(spec))
        # Services that mount the same data have the same group, and each of them is in it.
        is_among_partners = not self._keys_of.get(spec.name, frozenset()).isdisjoint(keys)
        if not is_among_partners:
            keys.insert(0, ("service", spec.name, False))

        cache_key = frozenset(keys)
        if cache_key not in self._groups:
            self._groups[cache_key] = DataGroup(self._search(keys))
        return self._groups[cache_key]

    def _search(self, keys: list[_Key]) -> list[Service]:
        members: dict[str, Service] = {}
        unvisited, known_keys = deque(keys), set(keys)
        while unvisited:
            for service in self._index.get(unvisited.popleft(), ()):
                if service.id in members:
                    continue
                members[service.id] = service
                for key in _partner_keys(service.spec):
                    if key not in known_keys:
                        known_keys.add(key)
                        unvisited.append(key)
        return list(members.values())


def _index_keys(spec: ServiceSpec) -> Iterator[_Key]:
    yield "service", spec.name, False
    for volume in single_node_volumes(spec.task_template):
        yield "volume", volume, False

    written = host_data_paths(spec.task_template)
    for path in _plain_folders(spec):
        for is_written in {False, path in written}:
            yield "at", path, is_written
            for parent in _parents(path):
                yield "below", parent, is_written


def _partner_keys(spec: ServiceSpec) -> Iterator[_Key]:
    """Overlapping folders connect two services if one of them is written, or has yet to be created."""
    for volume in single_node_volumes(spec.task_template):
        yield "volume", volume, False

    written = host_data_paths(spec.task_template)
    for path in _plain_folders(spec):
        only_writers = path not in written and not is_to_create(spec, path)
        yield "below", path, only_writers
        for directory in (path, *_parents(path)):
            yield "at", directory, only_writers


def _plain_folders(spec: ServiceSpec) -> list[str]:
    """A path with a placeholder is that of one service, slot or node."""
    return [path for path in shared_folders(spec) if not has_placeholder(path)]


def _parents(path: str) -> list[str]:
    return [path[:end] for end, character in enumerate(path) if character == "/" and end]
