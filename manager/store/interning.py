"""Save memory by interning what many objects share: parts of specs, and the id strings in tasks (pure).

Each entry is decoded separately, so every service would otherwise have a copy of the same restart policy, and every
task a copy of its node's id: three fifths of the memory of a million small services. Interned objects are identical to
the originals, down to their encoding, whatever the cache holds, so managers with different histories reach the same
state. Equality alone is not enough: a part explicitly set to its default is encoded, and an omitted one is not.
"""

from typing import Final, TypeVar

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.proto.model.objects import Revision, Service, Task
from pyswarm.proto.model.spec import ServiceSpec

S = TypeVar("S", bound=Struct)

PARTS_MAX: Final = 4096
"""Size of the intern cache, which is cleared when full. Parts that are already shared stay shared."""

PART_BYTES_MAX: Final = 1024
"""Larger parts are rarely duplicated."""

_encoder = msgspec.msgpack.Encoder()
_parts: dict[tuple[type[Struct], bytes], Struct] = {}


def intern_spec(service: Service) -> Service:
    previous = service.previous_spec
    return replace(
        service, spec=_intern_parts(service.spec), previous_spec=_intern_parts(previous) if previous else None
    )


def _intern_parts(spec: ServiceSpec) -> ServiceSpec:
    return _with_shared_parts(replace(spec, task_template=_with_shared_parts(spec.task_template)))


def _with_shared_parts(record: S) -> S:
    shared = {}
    # Leave the default object alone: it is already shared, and is omitted from the encoding, unlike an equal copy.
    for name, default in zip(reversed(record.__struct_fields__), reversed(record.__struct_defaults__), strict=False):
        value = getattr(record, name)
        if isinstance(value, Struct) and value is not default:
            shared[name] = _intern(value)
    return replace(record, **shared) if shared else record


def intern_template(revision: Revision, service: Service | None) -> Revision:
    """Make the revision share its service's task template if they are identical, as most are. Templates are large."""
    if service is None or _encoder.encode(service.spec.task_template) != _encoder.encode(revision.task_template):
        return revision
    return replace(revision, task_template=service.spec.task_template)


def _intern(part: S) -> S:
    key = (type(part), _encoder.encode(part))
    if len(key[1]) > PART_BYTES_MAX:
        return part
    if len(_parts) >= PARTS_MAX:
        _parts.clear()
    return _parts.setdefault(key, part)  # type: ignore[return-value]  # the key names the type


def intern_strings(task: Task, version: int, *, old: Task | None, node_id: str, sibling: Task | None) -> Task:
    """Return the task at `version`, reusing the id strings of `old`, which it replaces, and the interned `node_id`.

    `sibling` is another task of the same entry; tasks that are assigned or created together often have the same status.
    """
    status = sibling.status if sibling is not None and sibling.status == task.status else task.status
    if status.listeners is not None:
        status = replace(status, listeners=_intern(status.listeners))
    if status.reason is not None and status is task.status:
        status = replace(status, reason=_intern(status.reason))
    if task.port_wait is not None:
        task = replace(task, port_wait=_intern(task.port_wait))
    if old is None or old.service_id != task.service_id:
        return replace(task, version=version, status=status)
    return replace(task, version=version, id=old.id, service_id=old.service_id, node_id=node_id, status=status)
