"""Convert single objects between format 7 and today's shape, while a manager of the previous release remains (pure).

Only what can be derived from the object belongs here: writing drops it, and reading derives it again. Any other new
field stays unset until the migration, and the writer refuses a request that sets it (store/formats.py).
"""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import decide_keeps
from pyswarm.common.rules.tasks.servers import SERVERS_ONLY
from pyswarm.common.specs.inferred_settings import RESTART_LABEL, is_inferred
from pyswarm.manager.migrations.format_8.restart_counters import (
    revision_with_restarts,
    revision_without_restarts,
    service_with_restarts,
    service_without_restarts,
)
from pyswarm.manager.store.conversion import Conversion
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.keeps import Keeps
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Revision, Service


def _read(stored: Snapshot, object: Object) -> Object:
    match object:
        case Service():
            # Format 7 does not record whether a task has served, so every failed task is restarted.
            deferred = (SERVERS_ONLY,) if is_inferred(object.spec, RESTART_LABEL) else ()
            return replace(service_with_restarts(object), keeps=decide_keeps(object.spec), deferred_defaults=deferred)
        case Revision():
            return revision_with_restarts(stored, object)
    return object


def _write(object: Object) -> Object:
    match object:
        case Service():
            return replace(service_without_restarts(object), keeps=Keeps(), deferred_defaults=())
        case Revision():
            return revision_without_restarts(object)
    return object


FORMAT_7: Final = Conversion(read=_read, write=_write)
