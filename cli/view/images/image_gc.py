"""`system df`: which images garbage collection will remove, and when (pure)."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from pyswarm.cli.view.images.local_images import IMAGE_COLUMNS, StoredImage, image_rows
from pyswarm.cli.view.table import Row, column
from pyswarm.common.values.human import ago, size

GC_COLUMNS = (*IMAGE_COLUMNS[:3], column("LAST USED", "LastUsed"), column("ON A FULL DISK", "OnAFullDisk"))
_SETTING = "images.remove-above-percent in config.toml"


class GcPlan(Struct, frozen=True):
    """The garbage collector's plan. It starts removing images when the disk is `threshold_percent` full.

    The mappings are keyed by image id. `freed_bytes` is in removal order, and `keep_reasons` covers the other images.
    """

    threshold_percent: int
    used_bytes: int
    free_bytes: int
    freed_bytes: Mapping[str, int]
    keep_reasons: Mapping[str, str]
    used_at: Mapping[str, float]


def gc_note(plan: GcPlan) -> str:
    total = max(1, plan.used_bytes + plan.free_bytes)
    state = f"The disk is {-(-100 * plan.used_bytes // total)}% full."
    if not plan.threshold_percent:
        return f"{state} Image garbage collection is disabled ({_SETTING})."
    headroom = total * plan.threshold_percent // 100 - plan.used_bytes
    when = f"after another {size(headroom)}" if headroom > 0 else "which is exceeded"
    removable = (
        f"{len(plan.freed_bytes)} can be removed, freeing {size(sum(plan.freed_bytes.values()))}"
        if plan.freed_bytes
        else "none can be removed now"
    )
    return (
        f"{state} Old images are removed at {plan.threshold_percent}% ({_SETTING}), {when}: {removable}. "
        "Run `pyswarm system df -v` for details."
    )


def gc_rows(plan: GcPlan, images: Sequence[StoredImage], *, now: float) -> list[Row]:
    """Return a row for each name of each image, in removal order."""
    ranks = {image: rank for rank, image in enumerate(plan.freed_bytes, start=1)}
    rows = sorted(image_rows(images, now=now, no_trunc=True), key=lambda row: ranks.get(row["ID"], len(ranks) + 1))

    def gc_status(image: str) -> str:
        if not plan.threshold_percent or image not in ranks:
            return f"stays: {plan.keep_reasons.get(image, 'nothing is removed here')}"
        return f"leaves as number {ranks[image]}, frees {size(plan.freed_bytes[image])}"

    return [
        {
            "Repository": row["Repository"],
            "Tag": row["Tag"],
            "ID": row["ID"].removeprefix("sha256:")[:12],
            "LastUsed": ago(last_used, now) if (last_used := plan.used_at.get(row["ID"])) else "N/A",
            "OnAFullDisk": gc_status(row["ID"]),
        }
        for row in rows
    ]
