"""Render an image pull: one line whenever a layer's status changes (pure)."""

from pyswarm.common.values.human import size


class PullLines:
    """Remembers the last printed status of each layer."""

    def __init__(self) -> None:
        self._last_status: dict[str, str] = {}
        self.has_new_layers = False
        """Whether any layer was not on this node yet."""

    def lines_for(self, layer: str, status: str, current_bytes: int, total_bytes: int) -> list[str]:
        """Return the lines to print for one progress message. A change in byte counts alone prints nothing."""
        if not status or self._last_status.get(layer) == status:
            return []
        self._last_status[layer] = status
        self.has_new_layers |= bool(layer) and status != "Already exists"
        short_id = layer.removeprefix("sha256:")[:12]
        amount = f" ({size(total_bytes)})" if total_bytes and current_bytes < total_bytes else ""
        return [f"{short_id}: {status}{amount}" if short_id else f"{status}{amount}"]
