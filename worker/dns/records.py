"""The records that the worker sends to `pyswarm-names`, and their file format (pure).

One record per line, as a JSON array that begins with its kind. A record replaces the previous one for the same object.
Fields may be added at the end: a reader ignores those that it does not know. See
docs/contributing/internal-interfaces.md.
"""

import json
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

VERSION: Final = 1


class Header(NamedTuple):
    """The first line of the file. It is followed by a snapshot of `snapshot_bytes` bytes.

    After a compaction, `continues` is the id of the replaced file. A reader that has read all of that file already has
    the same state, and can skip the snapshot.
    """

    version: int
    id: str
    continues: str
    snapshot_bytes: int


class Network(NamedTuple):
    id: str
    name: str
    subnet: str
    subnet6: str = ""
    is_internal: bool = False


class Service(NamedTuple):
    network_id: str
    id: str
    name: str
    stack: str = ""
    aliases: Sequence[str] = ()
    virtual_address: str = ""
    ready_aliases: Sequence[str] = ()
    task_aliases: Sequence[str] = ()


class Endpoint(NamedTuple):
    network_id: str
    address: str
    container_id: str
    name: str
    aliases: Sequence[str] = ()
    service_id: str = ""
    is_serving: bool = False
    address6: str = ""


class ClientRegistration(NamedTuple):
    """Registers a container as a DNS client whose queries come from `address`. Only the worker uses `redirects`.

    `links` are pairs of an alias, visible only to this container, and the name of the container it refers to.
    """

    container_id: str
    address: str
    namespace: str = ""
    dns_servers: Sequence[str] = ()
    dns_search: Sequence[str] = ()
    redirects: Sequence[str] = ()
    links: Sequence[Sequence[str]] = ()


class Removal(NamedTuple):
    """The removal of a network with all its records, or of one service or endpoint."""

    network_id: str
    service_id: str = ""
    address: str = ""


class ClientRemoval(NamedTuple):
    """Unregisters a DNS client."""

    container_id: str


Record = Header | Network | Service | Endpoint | ClientRegistration | Removal | ClientRemoval

_KINDS: Final[dict[str, Any]] = {
    "header": Header,
    "network": Network,
    "service": Service,
    "endpoint": Endpoint,
    "admitted": ClientRegistration,
    "gone": Removal,
    "dismissed": ClientRemoval,
}
"""By the names that existing files use."""
_KIND_NAMES: Final = {kind: name for name, kind in _KINDS.items()}
_encode = json.JSONEncoder(separators=(",", ":")).encode


def to_lines(records: Iterable[Record]) -> bytes:
    return "".join([f"{_encode([_KIND_NAMES[type(record)], *record])}\n" for record in records]).encode()


def from_line(line: bytes) -> Record:
    """Return the record. Raises ValueError."""
    try:
        name, *fields = json.loads(line)
        kind = _KINDS[name]
        record: Record = kind(*fields[: len(kind._fields)])
    except (KeyError, TypeError) as error:
        raise ValueError(f"invalid record: {line[:80]!r}") from error
    return record
