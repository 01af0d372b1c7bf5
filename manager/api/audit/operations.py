"""Describe a write for the audit log: its action, its objects and the names of their changed fields (pure).

Values never enter a description. Maps and lists count as one field, because even their keys are users' data.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.audit_record import Operation
from pyswarm.common.rules.node_names import node_name
from pyswarm.manager.store.changes import Change, Create, Delete, Expect, Update
from pyswarm.manager.store.kinds import KINDS
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Network, Task

ALSO_MAX: Final = 200
"""The maximum number of additional objects in one record."""

TEXT_CHARACTERS_MAX: Final = 300

ENGINE_PREFIX: Final = "docker."
"""The prefix of actions from Docker's API."""

_ACTIONS: Final[Mapping[str, str]] = {
    "AbortRelease": "stack.abort",
    "ApplyStack": "stack.deploy",
    "Backup": "cluster.backup",
    "BackupStack": "volume.backup",
    "CancelVolumeOperation": "volume.cancel",
    "CertifyAdministrator": "host-certificate.issue",
    "CertifyForDockerApi": "docker-certificate.issue",
    "CertifyUser": "user.enroll",
    "CreateClusterVolume": "volume.create",
    "DiscardVolumeCopy": "volume.discard",
    "EndMaintenance": "stack.maintenance-off",
    "IssueNodeCertificate": "node.join",
    "Join": "manager.join",
    "Leave": "manager.leave",
    "ListRecords": "audit.list",
    "LocateImageForClient": "image.read",
    "RemoveClusterVolume": "volume.remove",
    "RemoveNodeVolume": "volume.remove",
    "RevokeUserKeys": "user.revoke",
    "SetBackupPolicy": "volume.update",
    "StartMaintenance": "stack.maintenance-on",
    "StoreImagesForClient": "image.store",
    "UpdateClusterVolume": "volume.update",
    "WhoAmI": "user.whoami",
}
"""Methods whose action does not follow from their name."""

_WORD: Final = re.compile(r"[A-Z][a-z]+|[A-Z]+(?![a-z])")

_GENERIC_NOUNS: Final = frozenset({"", "payload"})
"""In an action, these nouns are replaced by the kind of the written object."""

_DERIVED_KINDS: Final = frozenset(
    {"revision", "task", "home", "folders", "location", "scale", "owner", "removed_user", "release"}
)
"""Kinds that are only written as a side effect of other changes, and are left out of records."""

_UNLISTED_FIELDS: Final = frozenset(
    {"version", "updated_at", "previous_spec", "spec_version", "as_sent", "availability_since", "update_status"}
    | {"services", "networks", "previous", "previous_networks", "earlier", "deploys", "virtual_addresses"}
    | {"history", "current", "submitted_version", "rollout", "waiting", "baseline", "hand_changes"}
    | {"is_update_repeated", "working_version", "removed_slots", "identities"}
)
"""Bookkeeping of stored objects, such as a stack's copy of its services."""

_WRAPPER_FIELDS: Final = frozenset({"spec", "task_template", "container_spec"})
"""Wrapper fields that are left out of a field's path, so that a record says just `image`."""

_KIND_OF: Final[Mapping[type, str]] = {kind.record: kind.name for kind in KINDS}

_NAME_OF: Final[Mapping[str, Callable[[Any], str]]] = {
    **{kind.name: attrgetter("id") for kind in KINDS},
    **{kind.name: attrgetter("spec.name") for kind in KINDS if kind.name_of is not None},
    "attachment": attrgetter("name"),
    "cluster": lambda _: "",
    "image": attrgetter("name"),
    "node": lambda node: shorten(node_name(node)),
    "operation": lambda operation: shorten(",".join(volume.name for volume in operation.volumes)),
    "volume": attrgetter("name"),
}


@lru_cache(maxsize=256)
def action_of(method: str) -> str:
    """Return the action of a gRPC method: `service.update` for "/pyswarm.v1.Control/UpdateService"."""
    service, _, name = method.rpartition("/")
    if name in _ACTIONS:
        return _ACTIONS[name]
    verb, *nouns = _WORD.findall(name) or ["unknown"]
    noun = "-".join(nouns or _WORD.findall(service.rpartition(".")[2]) or ["method"])
    return shorten(f"{re.sub('(?<!u)s$', '', noun)}.{verb}".lower())


def describe_write(snapshot: Snapshot, changes: Sequence[Change], action: str) -> Operation:
    """Describe changes that are about to be made to `snapshot`. Without an `action`, the changes determine it."""
    if len(changes) == 1 and type(change := changes[0]) is Create:
        # Fast path: bulk writes are mostly creations.
        kind = _KIND_OF[type(change.object)]
        if not action or action.startswith(kind):
            return Operation(action or f"{kind}.create", _NAME_OF[kind](change.object), change.object.id)
    operations = _operations(snapshot, changes)
    if not operations:
        return Operation(action or "control.write")
    noun, _, verb = action.partition(".")
    subject = next((op for op in operations if op.action.startswith(f"{noun}.")), operations[0])
    if noun in _GENERIC_NOUNS:
        kind, _, own_verb = subject.action.partition(".")
        action = f"{kind}.{verb or own_verb}"
    others = [op for op in operations if op is not subject]
    return replace(subject, action=action, also=tuple(others[:ALSO_MAX]), omitted=max(0, len(others) - ALSO_MAX))


def name_of(subject: Object) -> str:
    return _NAME_OF[_KIND_OF[type(subject)]](subject)


def name_of_node(snapshot: Snapshot, node_id: str) -> str:
    node = snapshot.node(node_id)
    return node_id if node is None else _NAME_OF["node"](node)


def shorten(text: str) -> str:
    """Truncate text supplied by a caller, and make it valid Unicode."""
    if len(text) <= TEXT_CHARACTERS_MAX and text.isascii():
        return text
    cut = text if len(text) <= TEXT_CHARACTERS_MAX else text[: TEXT_CHARACTERS_MAX - 1] + "…"
    return cut.encode(errors="replace").decode()


def _operations(snapshot: Snapshot, changes: Sequence[Change]) -> list[Operation]:
    operations = [
        _operation(snapshot, change, kind)
        for change in changes
        if not isinstance(change, Expect)
        and (kind := change.kind if isinstance(change, Delete) else _KIND_OF[type(change.object)]) not in _DERIVED_KINDS
    ]
    if operations:
        return operations
    # Only tasks are written, as by a rebalance: name their services.
    ids = dict.fromkeys(c.object.service_id for c in changes if isinstance(c, Update) and isinstance(c.object, Task))
    return [Operation("service.update", s.spec.name, s.id) for s in map(snapshot.service, ids) if s]


def _operation(snapshot: Snapshot, change: Create | Update | Delete, kind: Any) -> Operation:
    if isinstance(change, Delete):
        old = snapshot.get(kind, change.id)
        return Operation(f"{kind}.remove", _NAME_OF[kind](old) if old is not None else "", change.id)
    new = change.object
    name = _NAME_OF[kind](new)
    if isinstance(change, Create):
        return Operation(f"{kind}.create", name, new.id)
    if isinstance(new, Network) and new.is_going:
        return Operation("network.remove", name, new.id)
    old = snapshot.get(kind, new.id)
    fields = () if old is None else dict.fromkeys(_changed_fields(old, new, "", _UNLISTED_FIELDS))
    return Operation(f"{kind}.update", name, new.id, tuple(fields))


def _changed_fields(old: Struct, new: Struct, prefix: str, unlisted: frozenset[str] = frozenset()) -> Iterator[str]:
    for name in old.__struct_fields__:
        before, after = getattr(old, name), getattr(new, name)
        if before is after or name in unlisted or before == after:
            continue
        if isinstance(before, Struct) and type(before) is type(after):
            yield from _changed_fields(before, after, prefix if name in _WRAPPER_FIELDS else f"{prefix}{name}.")
        elif name == "companions" and [c.name for c in before] == [c.name for c in after]:
            for old_item, new_item in zip(before, after, strict=True):
                yield from _changed_fields(old_item, new_item, f"{prefix}{name}.{new_item.name}.")
        else:
            yield prefix + name
