"""Sum the pull progress of an image's layers into a total for the image (pure)."""

from collections.abc import Sequence

from pyswarm.proto.v1 import runtime_pb2 as pb


class PullTotals:
    """`sizes` are the layer sizes in manifest order, negative where the manifest gives none."""

    def __init__(self, sizes: Sequence[int]) -> None:
        self._sizes = [max(0, size) for size in sizes]
        self._received = [0] * len(sizes)

    def mark_received(self, position: int) -> None:
        self._received[position] = self._sizes[position]

    def with_totals(self, position: int, progress: pb.PullProgress) -> pb.PullProgress:
        """Count a message about one layer and return a copy that has the image's totals."""
        if progress.status == "Downloading":
            self._received[position] = progress.current_bytes
            # Another node may compress a layer differently, so it can be larger than its size in the manifest.
            self._sizes[position] = max(self._sizes[position], progress.current_bytes)
        else:
            self.mark_received(position)
        result = pb.PullProgress(image_current_bytes=sum(self._received), image_total_bytes=sum(self._sizes))
        result.status, result.layer = progress.status, progress.layer
        result.current_bytes, result.total_bytes = progress.current_bytes, progress.total_bytes
        return result
