"""`system df`: which images garbage collection will remove, and when (pure)."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from pyswarm.cli.view.images import IMAGE_COLUMNS, StoredImage, image_rows
from pyswarm.cli.view.table import Row, column
from pyswarm.proto.codec.human import ago, size

LEAVING_COLUMNS = (*IMAGE_COLUMNS[:3], column("LAST USED", "LastUsed"), column("ON A FULL DISK", "OnAFullDisk"))
_SETTING = "images.remove-above-percent in config.toml"


class Leaving(Struct, frozen=True):
    """Keyed by image id. `freed_bytes` is in removal order; `keep_reasons` says why the other images are kept."""

    mark_percent: int
    used_bytes: int
    free_bytes: int
    turns: Mapping[str, int]
    stays: Mapping[str, str]
    used_at: Mapping[str, float]


def leaving_note(leaving: Leaving) -> str:
    whole = max(1, leaving.used_bytes + leaving.free_bytes)
    state = f"The disk is {-(-100 * leaving.used_bytes // whole)}% full."
    if not leaving.mark_percent:
        return f"{state} No image leaves by itself ({_SETTING})."
    left = whole * leaving.mark_percent // 100 - leaving.used_bytes
    when = f"in {size(left)}" if left > 0 else "which it has passed"
    which = f"{len(leaving.turns)} can, with {size(sum(leaving.turns.values()))}" if leaving.turns else "none can now"
    return (
        f"{state} Old images leave at {leaving.mark_percent}% ({_SETTING}), {when}: {which}. Run `pyswarm "
        "system df -v` for details."
    )


def leaving_rows(leaving: Leaving, images: Sequence[StoredImage], *, now: float) -> list[Row]:
    """Return a row for each name of each image, in removal order."""
    places = {image: place for place, image in enumerate(leaving.turns, start=1)}
    rows = sorted(image_rows(images, now=now, no_trunc=True), key=lambda row: places.get(row["ID"], len(places) + 1))

    def fate(image: str) -> str:
        if not leaving.mark_percent or image not in places:
            return f"stays: {leaving.stays.get(image, 'nothing is removed here')}"
        return f"leaves as number {places[image]}, frees {size(leaving.turns[image])}"

    return [
        {
            "Repository": row["Repository"],
            "Tag": row["Tag"],
            "ID": row["ID"].removeprefix("sha256:")[:12],
            "LastUsed": ago(moment, now) if (moment := leaving.used_at.get(row["ID"])) else "N/A",
            "OnAFullDisk": fate(row["ID"]),
        }
        for row in rows
    ]
