"""Known leaks, to put back into the hosts' copy of the sources: that shows that the soak finds them."""

from collections.abc import Iterable
from pathlib import Path

REMOVED_FIXES = {
    # A stream whose reader has left is in a reference cycle, and nothing cancels it.
    "abandoned-streams": (
        ("common/rpc/calls.py", "def __del__(self)", "def _unused(self)"),
        ("common/rpc/calls.py", "translator.in_flight.unreleased.add(call)", "self._cycle = self"),
    ),
    # An old image stays because the build cache shares its layers, and a cache entry because an image does.
    "shared-layers": (
        (
            "agent_runtime/disk/policy.py",
            "if keep_reason(item, snapshot, pressure):",
            "if keep_reason(item, snapshot, pressure) or any("
            "(other.kind in IMAGE_KINDS) != (item.kind in IMAGE_KINDS) and set(item.parts[-1:]) & set(other.parts)"
            " for other in items):",
        ),
    ),
    # A stack keeps all its releases, and so their images.
    "endless-history": (("manager/core/releases/history.py", "RELEASES_KEPT: Final = 10", "RELEASES_KEPT = 10_000"),),
    # The images of removed stacks stay in the cluster.
    "orphaned-images": (("manager/core/operations/cluster_images.py", "30 * 86400.0", "3000 * 86400.0"),),
}
"""By name: the files to change, each with a text and its replacement."""


def edit_sources(sources: Path, edits: Iterable[tuple[str, str, str]]) -> None:
    for path, text, replacement in edits:
        file = sources / "pyswarm" / path
        assert text in file.read_text(), f"{path} has changed: update {__name__}"
        file.write_text(file.read_text().replace(text, replacement))
