"""Known leaks, to put back into the hosts' copy of the sources: that shows that the soak finds them."""

from collections.abc import Iterable
from pathlib import Path

REMOVED_FIXES: dict[str, tuple[tuple[str, str, str], ...]] = {}
"""By name: the files to change, each with a text and its replacement."""


def edit_sources(sources: Path, edits: Iterable[tuple[str, str, str]]) -> None:
    for path, text, replacement in edits:
        file = sources / "pyswarm" / path
        assert text in file.read_text(), f"{path} has changed: update {__name__}"
        file.write_text(file.read_text().replace(text, replacement))
