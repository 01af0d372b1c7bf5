"""`system df` and `system prune --safe`: what garbage collection removes, and when (pure)."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from pyswarm.cli.view.images.local_images import IMAGE_COLUMNS, StoredImage, image_rows
from pyswarm.cli.view.table import Row, column
from pyswarm.common.values.human import ago, size
from pyswarm.proto.v1.runtime_pb2 import CollectGarbageResponse

GC_COLUMNS = (*IMAGE_COLUMNS[:3], column("LAST USED", "LastUsed"), column("ON A FULL DISK", "OnAFullDisk"))
_SETTING = "images.remove-above-percent in config.toml"
_NOTEWORTHY_BYTES = 10**6
_HISTORY_REMEDY = (
    "`pyswarm update --task-history-limit 2` on a manager deletes the older ones on all nodes, with their logs and "
    "anonymous volumes; rollbacks still work."
)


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
    cache_bytes: int = 0
    ended_task_bytes: int = 0
    log_bytes: int = 0
    retained_copy_bytes: int = 0
    kept_file_bytes: int = 0


def gc_note(plan: GcPlan) -> str:
    total = plan.used_bytes + plan.free_bytes
    state = f"The disk is {_used_percent(plan.used_bytes, plan.free_bytes)}% full."
    headroom = total * plan.threshold_percent // 100 - plan.used_bytes
    when = f"after another {size(headroom)}" if headroom > 0 else "which is exceeded"
    automatic = (
        f"Old images and build cache are removed at {plan.threshold_percent}% ({_SETTING}), {when}."
        if plan.threshold_percent
        else f"Image garbage collection is disabled ({_SETTING})."
    )
    freed_bytes = sum(plan.freed_bytes.values()) + plan.cache_bytes
    note = (
        f"{state} {automatic} `pyswarm system prune --safe` would free {size(freed_bytes)} now. "
        "Run `pyswarm system df -v` for details."
    )
    retained = [
        ("Ended tasks, with the images that only they use", plan.ended_task_bytes, _HISTORY_REMEDY),
        ("Containers' logs", plan.log_bytes, "The log options max-size and max-file limit them."),
        ("Saved copies of volumes", plan.retained_copy_bytes, "`pyswarm doctor` on a manager lists them."),
        ("Saved files", plan.kept_file_bytes, "`pyswarm data ls` lists them."),
    ]
    lines = [f"  {name}: {size(count)}. {remedy}" for name, count, remedy in retained if count >= _NOTEWORTHY_BYTES]
    return "\n".join([note, "`--safe` leaves these:", *lines]) if lines else note


def pruned_summary(pruned: CollectGarbageResponse) -> str:
    percent = _used_percent(pruned.used_bytes, pruned.free_bytes)
    return (
        f"Freed {size(pruned.freed_bytes)} (images: {pruned.images}, build cache records: {pruned.cache_records}). "
        f"The disk is {percent}% full."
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


def _used_percent(used_bytes: int, free_bytes: int) -> int:
    """Rounded up, as by `df`."""
    return -(-100 * used_bytes // max(1, used_bytes + free_bytes))
