"""Cache the wire encoding of listed objects: there are thousands of nodes and services, and they seldom change."""

from google.protobuf.message import Message

from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.object_union import Object

CACHED_OBJECTS_MAX = 10_000


class EncodingCache:
    """Encodes objects as elements of one repeated field of a response. Used on one event loop."""

    def __init__(self, response: type[Message], field: str, element: type[Message]) -> None:
        self._response = response
        self._field = field
        self._element = element
        self._cache: dict[str, tuple[Object, bytes]] = {}

    def of(self, obj: Object) -> bytes:
        """Return an encoded response with only this object. It is reused while `obj` is the same instance."""
        cached = self._cache.get(obj.id)
        if cached is not None and cached[0] is obj:
            return cached[1]
        encoded = self._response(**{self._field: [to_message(obj, self._element)]}).SerializeToString()
        if len(self._cache) >= CACHED_OBJECTS_MAX and obj.id not in self._cache:
            del self._cache[next(iter(self._cache))]
        self._cache[obj.id] = (obj, encoded)
        return encoded

    def forget_removed(self, snapshot: Snapshot, record: type[Object]) -> None:
        """Call this with each listing. It scans the cache only if that has more objects than the store."""
        if len(self._cache) > snapshot.count(KIND_OF[record].name):
            self._cache = {id: entry for id, entry in self._cache.items() if snapshot.find(record, id) is not None}
