"""The cache of images, Debian roots and old releases."""

import os
import time
from pathlib import Path

import pytest
from lib.util import cache
from lib.util.cache import DAY_SECONDS, KEEP_UNUSED_DAYS, cached, cached_download


@pytest.fixture(autouse=True)
def _empty_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(cache.CACHE_VARIABLE, str(tmp_path / "cache"))


def build(folder: Path) -> None:
    (folder / "file").write_text("built")


def fail(folder: Path) -> None:
    (folder / "partial").touch()
    raise RuntimeError("the build failed")


def backdate(path: Path, *, days: int) -> None:
    os.utime(path, (time.time() - days * DAY_SECONDS,) * 2)


def test_an_entry_is_built_once_for_the_same_inputs() -> None:
    entry = cached("image", ("a", 1), build)

    assert cached("image", ("a", 1), fail) == entry
    assert (entry / "file").read_text() == "built"
    assert cached("image", ("a", 2), build) != entry


def test_a_failed_build_leaves_no_entry() -> None:
    with pytest.raises(RuntimeError, match="the build failed"):
        cached("image", 1, fail)

    assert [path.name for path in cached("image", 1, build).iterdir()] == ["file"]


def test_only_unused_entries_and_remains_of_killed_builds_are_removed() -> None:
    unused, recent, reused = (cached("image", number, build) for number in range(3))
    killed, foreign = unused.with_name(f".new-{unused.name}-x"), unused.with_name("my-notes")
    killed.mkdir()
    foreign.mkdir()
    for path in (unused, reused, killed, foreign):
        backdate(path, days=KEEP_UNUSED_DAYS + 1)
    backdate(recent, days=KEEP_UNUSED_DAYS - 1)

    cached("image", 2, fail)

    assert {path for path in cache.cache_folder().iterdir() if path.is_dir()} == {recent, reused, foreign}


def test_a_download_is_replaced_in_the_next_period(monkeypatch: pytest.MonkeyPatch) -> None:
    def download(suite: str, *, day: int) -> Path:
        monkeypatch.setattr(cache, "_STARTED", day * DAY_SECONDS)
        return cached_download("root", suite, build, refresh_days=7)

    first, other = download("testing", day=0), download("stable", day=0)
    assert download("testing", day=6) == first
    assert download("testing", day=7) != first
    assert first.exists()

    backdate(first, days=2)
    backdate(other, days=2)
    download("testing", day=9)
    assert (first.exists(), other.exists()) == (False, True)
