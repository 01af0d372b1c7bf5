"""Which services of a stack are members of one clustered program, such as etcd or RabbitMQ (pure).

Members are spread over the nodes and stopped one at a time. `deploy.member_group` names a group. Otherwise persistent
services with the same image and a volume each are guessed to be one, since a wrong guess only costs time. The guess
needs no field in the specs, so the managers and the plan of `up` both apply this rule.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

from pyswarm.common.rules.storage.host_folders import shared_folders
from pyswarm.common.rules.storage.mount_claims import has_writable_mount, slot_values, writes_data
from pyswarm.common.rules.storage.persistence import is_persistent
from pyswarm.common.specs.storage.volume_options import is_node_local_volume, single_node_volumes
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import Mount, ServiceSpec, mounts_of

NO_GROUP: Final = "none"

GUESSED_SERVICES_MAX: Final = 32
"""More services with one image are more likely a database for each tenant than one clustered program."""


def member_groups(specs: Iterable[ServiceSpec]) -> list[list[ServiceSpec]]:
    """Return the groups among `specs`, each in the order of its updates."""
    candidates: defaultdict[str, list[ServiceSpec]] = defaultdict(list)
    for spec in sorted(specs, key=lambda spec: spec.name):
        if key := member_key(spec):
            candidates[key].append(spec)

    groups = (_members_among(same_key) for same_key in candidates.values())
    return [group for group in groups if sum(spec.replicas_max or 0 for spec in group) > 1]


def member_key(spec: ServiceSpec) -> str:
    """Return a key that all members of the service's group have; "" if it cannot be a member."""
    if spec.member_group == NO_GROUP or spec.mode.replicated is None:
        return ""
    if spec.member_group:
        return f"{spec.labels.get(STACK_LABEL, '')} group {spec.member_group}"
    if not is_persistent(spec) or not has_writable_mount(spec.task_template):
        return ""
    return f"{spec.labels.get(STACK_LABEL, spec.name)} image {_program_of(spec)}"


def is_too_large_to_guess(spec: ServiceSpec, *, candidates: int) -> bool:
    """`candidates` is the number of services that have the same `member_key` as `spec`."""
    return not spec.member_group and candidates > GUESSED_SERVICES_MAX


def shared_node_storage(group: Sequence[ServiceSpec]) -> list[str]:
    """Return the volumes and host folders that keep several members of a group on one node."""
    users: Counter[str] = Counter()
    for spec in group:
        for source in {*single_node_volumes(spec.task_template), *shared_folders(spec)}:
            users[source] += 1 if ".Task.Slot" in source else spec.replicas_max or 0
    return sorted(source for source, count in users.items() if count > 1 and "{{" not in source)


def _program_of(spec: ServiceSpec) -> str:
    """Return the image without its tag and digest, which an update changes.

    An image that the project builds is named after its service, so `shop_mq1` and `shop_mq2` count as the same.
    """
    name = spec.task_template.container_spec.image.partition("@")[0]
    before_tag, colon, tag = name.rpartition(":")
    repository = before_tag if colon and "/" not in tag else name
    is_built_for_service = repository == spec.name.lower()
    return re.sub("[0-9]", "", repository) if is_built_for_service else repository


def _members_among(candidates: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    if is_too_large_to_guess(candidates[0], candidates=len(candidates)):
        return []
    if candidates[0].member_group:
        return list(candidates)

    writers = Counter(storage for spec in candidates for storage in _written_storage(spec))
    return [spec for spec in candidates if _has_own_storage(spec, writers)]


def _has_own_storage(spec: ServiceSpec, writers: Counter[str]) -> bool:
    own = [mount for storage, mount in _written_storage(spec).items() if writers[storage] == 1]
    return bool(own) if spec.replicas_max == 1 else any(map(_is_per_replica, own))


def _written_storage(spec: ServiceSpec) -> dict[str, Mount]:
    values = slot_values(spec.name)
    mounts = filter(writes_data, mounts_of(spec.task_template))
    return {expand_placeholders(f"{mount.source}/{mount.subpath}", values): mount for mount in mounts}


def _is_per_replica(mount: Mount) -> bool:
    """In a stack file, replicas usually share a volume's name and have one such volume on each node."""
    is_per_node = is_node_local_volume(mount) and not mount.single_node
    return is_per_node or ".Task.Slot" in mount.source or ".Task.Slot" in mount.subpath
