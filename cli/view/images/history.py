"""Rows for `image history`: the steps that built an image, newest first (pure)."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from pyswarm.cli.view.table import Row, column
from pyswarm.common.docker_api.image_list import history_steps
from pyswarm.common.values.human import ago, size

COLUMNS = (
    column("IMAGE", "ID"),
    column("CREATED", "CreatedSince"),
    column("CREATED BY", "CreatedBy"),
    column("SIZE", "Size"),
    column("COMMENT", "Comment"),
)
_WIDTH = 45


def history_rows(
    image_id: str, config: Mapping[str, Any], sizes: Sequence[int], *, now: float, no_trunc: bool, human: bool
) -> list[Row]:
    """Return a row for each step. Only the newest has an image id. `sizes` are the layer sizes, lowest first."""
    rows: list[Row] = []
    for step, size_bytes in history_steps(config, sizes):
        created, timestamp = _parse_created(step.get("created"))
        command = str(step.get("created_by") or "").replace("\t", " ")
        if not no_trunc and len(command) > _WIDTH:
            command = f"{command[: _WIDTH - 1]}…"
        since = (ago(timestamp, now) if timestamp > 0 else "N/A") if human else created
        rows.append(
            {
                "ID": "<missing>",
                "CreatedSince": since,
                "CreatedAt": created,
                "CreatedBy": command,
                "Size": size(size_bytes) if human else str(size_bytes),
                "Comment": str(step.get("comment") or ""),
            }
        )
    newest = {"ID": image_id if no_trunc else image_id.removeprefix("sha256:")[:12]}
    return [{**row, **newest} for row in rows[:1]] + rows[1:]


def _parse_created(text: object) -> tuple[str, float]:
    """Return a step's time as Docker writes it, to the second, and in seconds since the epoch; 0 if it has none."""
    try:
        parsed = datetime.fromisoformat(str(text or ""))
    except ValueError:
        return "0001-01-01T00:00:00Z", 0.0
    return parsed.isoformat(timespec="seconds").replace("+00:00", "Z"), parsed.timestamp()
