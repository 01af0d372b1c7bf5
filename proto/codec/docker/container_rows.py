"""Cache the encoded rows of Docker's container list, for clients that poll every second (pure).

Building a row costs ten times as much as checking that its records are unchanged.
"""

from collections.abc import Iterable, Sequence

import msgspec

from pyswarm.proto.codec.docker.container_list import Images, list_json
from pyswarm.proto.codec.docker.container_state import Seen, status_words


class Rows:
    def __init__(self) -> None:
        self._kept: dict[str, tuple[int, bytes]] = {}
        """By a container's id: a hash of all that its row depends on, and the row up to the value of `Status`."""

    def encoded(self, containers: Sequence[Seen], images: Images, *, now: float, version: tuple[int, int]) -> bytes:
        """Return the JSON of what `list_json` returns."""
        names = {image_id: tuple(image.references) for image_id, image in images.items()}
        rows = []
        for seen in containers:
            container = seen.container
            # The records themselves would take more memory than the rows.
            records = container.SerializeToString(), seen.own.SerializeToString()
            made_of = hash((records, names.get(container.image_id), version))
            known, head = self._kept.get(container.id, (None, b""))
            if known != made_of:
                (row,) = list_json([seen], images, now=now, version=version)
                del row["Status"]
                head = msgspec.json.encode(row)[:-1] + b',"Status":'
                self._kept[container.id] = (made_of, head)
            rows.append(head + msgspec.json.encode(status_words(container, seen.state, now)) + b"}")
        return b"[" + b",".join(rows) + b"]\n"

    def keep_only(self, containers: Iterable[Seen]) -> None:
        ids = {each.container.id for each in containers}
        self._kept = {container_id: row for container_id, row in self._kept.items() if container_id in ids}
