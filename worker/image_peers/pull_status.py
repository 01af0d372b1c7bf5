"""Progress of one image pull on this node, from a registry or from peers (no I/O)."""

from pyswarm.common.rules.tasks.task_waits import pulling_reason
from pyswarm.common.values.image_reference import without_digest
from pyswarm.proto.model.reasons import ReasonCode, Why
from pyswarm.proto.v1 import runtime_pb2 as pb


class PullStatus:
    """Written by the puller, and read by all tasks that wait for the image.

    `current_bytes` never falls during a pull, and rises whenever data arrives, because deadlines depend on it. If a
    layer must start again, the remaining download is scaled to the part of the total that is not yet shown.
    """

    def __init__(self, reference: str) -> None:
        self._image = without_digest(reference)
        self.reset()

    def reset(self) -> None:
        """Begin a new pull. If it kept a failed one's count, retries that get no further would look like progress."""
        self._shown_bytes = 0.0
        self._stored_bytes: int | None = None
        """The size of the layers that the node had when the download began. `reason` leaves them out."""
        self._received_bytes = self._total_bytes = 0
        self.restart("waiting for the runtime")

    @property
    def current_bytes(self) -> int:
        return round(self._shown_bytes)

    def restart(self, waiting_for: str) -> None:
        """Begin another attempt. `waiting_for` is shown until the first layer starts to download."""
        if 0 < self._total_bytes <= self._received_bytes:
            self._shown_bytes = 0.0  # the previous pull was complete
        self._received_bytes = self._total_bytes = 0
        self._waiting_for = waiting_for
        self._peer = ""
        self._layers: dict[str, pb.PullProgress] = {}

    def update(self, progress: pb.PullProgress, *, peer: str = "") -> None:
        """Record a progress message. `peer` is the node that sends the layer, or "" for a registry."""
        if not progress.layer:
            is_header = progress.status.startswith("Pulling from")
            self._waiting_for = "waiting for the registry" if is_header else progress.status.lower()
            return
        self._peer = peer
        previous = self._layers.get(progress.layer, pb.PullProgress())
        self._layers[progress.layer] = progress
        received, self._total_bytes = progress.image_current_bytes, progress.image_total_bytes
        if self._stored_bytes is None and progress.status == "Downloading":
            self._stored_bytes = max(0, received - progress.current_bytes)
        if previous.status == "Downloading" and self._received_bytes < received <= self._total_bytes:
            share = (received - self._received_bytes) / (self._total_bytes - self._received_bytes)
            self._shown_bytes += share * max(0.0, self._total_bytes - self._shown_bytes)
        self._received_bytes, self._shown_bytes = received, max(self._shown_bytes, received)

    @property
    def is_unpacking(self) -> bool:
        """Whether the pull is waiting for this node's disk only."""
        statuses = {progress.status for progress in self._layers.values()}
        return "Extracting" in statuses and "Downloading" not in statuses

    def reason(self) -> Why:
        """Return what a task that needs the image is waiting for."""
        if self.is_unpacking:
            done = sum(progress.status != "Extracting" for progress in self._layers.values())
            return ReasonCode.UNPACKING.of(image=self._image, layer=done + 1)
        if not self._layers:
            return f"pulling {self._image}: {self._waiting_for}"
        stored_bytes = self.current_bytes if self._stored_bytes is None else min(self.current_bytes, self._stored_bytes)
        total_bytes = max(self._total_bytes, self.current_bytes) - stored_bytes
        return pulling_reason(self._image, self.current_bytes - stored_bytes, total_bytes, peer=self._peer)
