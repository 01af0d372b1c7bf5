"""The index and the ignore files are read as the git program reads them."""

import shutil
import subprocess
from pathlib import Path

import pytest

from pyswarm.cli.library.projects.mounts.git_status import GitStatus
from pyswarm.proto.errors import FailedPrecondition

pytestmark = pytest.mark.skipif(shutil.which("git") is None, reason="needs the git program as the reference")

RULES = (
    *("\ufeff*.log", "!keep.log", "/top", "cache/", "a/**/z", "**/deep/x", "all/**", "data/*", "!data/.gitkeep"),
    *("[ab]?.tmp", "[!a]c.bin", "\\#hash", "space\\ ", "trailing  ", "# comment", "[z-a]", "*a" * 5 + "*b", "crlf\r"),
)
FILES = (
    *("x.log", "keep.log", "sub/x.log", "sub/local", "sub/y.log", "top", "sub/top", "cache/f", "sub/cache", "a/z"),
    *("a/b/c/z", "q/deep/x", "all/f/g", "data/.gitkeep", "data/db/f", "a1.tmp", "c1.tmp", "ac.bin", "bc.bin", "#hash"),
    *("space ", "trailing", "# comment", "a" * 60, "crlf", "excluded", "local", "ü/é.log"),
)


def git(directory: Path, *arguments: str) -> set[str]:
    command = ["git", "-C", str(directory), "-c", "core.excludesFile=", *arguments]
    return set(subprocess.run(command, check=True, capture_output=True, text=True).stdout.split("\0")) - {""}


def create(directory: Path, *paths: str) -> None:
    for path in paths:
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).touch()


def ignored(directory: Path, *paths: str) -> set[str]:
    status = GitStatus(directory)
    return {path for path in paths if status.ignore_state(directory / path, is_directory=False).is_ignored}


def test_the_same_files_are_ignored_as_by_git(tmp_path: Path) -> None:
    git(tmp_path, "init")
    create(tmp_path, *FILES, ".git/info/exclude")
    (tmp_path / ".gitignore").write_text("\n".join(RULES))
    (tmp_path / "sub/.gitignore").write_text("/local\n!y.log\n")
    (tmp_path / ".git/info/exclude").write_text("excluded\n")

    assert ignored(tmp_path, *FILES) == git(tmp_path, "ls-files", "-z", "--others", "--ignored", "--exclude-standard")


def test_an_ignore_file_that_powershell_wrote_counts(tmp_path: Path) -> None:
    (tmp_path / ".gitignore").write_text("*.key\r\n", encoding="utf-16")
    assert ignored(tmp_path, "a.key", "a.py") == {"a.key"}


@pytest.mark.parametrize(("version", "hashes"), [("2", "sha1"), ("3", "sha1"), ("4", "sha1"), ("2", "sha256")])
def test_tracked_files_are_read_from_every_index_format(tmp_path: Path, version: str, hashes: str) -> None:
    git(tmp_path, "init", f"--object-format={hashes}")
    create(tmp_path, "a", "dir/ab", f"dir/{'long' * 50}", "e", "intended", "untracked")
    git(tmp_path, "add", "a", "dir", "e")
    if version != "2":
        git(tmp_path, "add", "--intent-to-add", "intended")  # an entry with extended flags
    git(tmp_path, "update-index", "--index-version", version)

    expected = {str(tmp_path / path) for path in git(tmp_path, "ls-files", "-z") | {"", "dir"}}
    assert GitStatus(tmp_path).tracked_paths(tmp_path / "dir").folded == expected


@pytest.mark.parametrize(("version", "hashes"), [("2", "sha1"), ("4", "sha1"), ("2", "sha256")])
def test_a_split_index_has_the_shared_files_with_its_own_changes(tmp_path: Path, version: str, hashes: str) -> None:
    git(tmp_path, "init", f"--object-format={hashes}")
    git(tmp_path, "config", "splitIndex.maxPercentChange", "100")  # so that git keeps the first shared index
    create(tmp_path, *(f"{letter}{number}" for letter in "abc" for number in range(200)))
    git(tmp_path, "add", ".")
    git(tmp_path, "update-index", "--index-version", version)
    git(tmp_path, "update-index", "--split-index")
    assert len(GitStatus(tmp_path).tracked_paths(tmp_path).folded) == 601

    git(tmp_path, "rm", "--cached", "a7", "b*", "c150")
    create(tmp_path, "new")
    (tmp_path / "c1").write_text("edited")
    git(tmp_path, "add", "new", "c1")

    expected = {str(tmp_path / path) for path in git(tmp_path, "ls-files", "-z") | {""}}
    assert GitStatus(tmp_path).tracked_paths(tmp_path).folded == expected
    assert len(list(tmp_path.glob(".git/sharedindex.*"))) == 1


def test_a_new_repository_tracks_nothing(tmp_path: Path) -> None:
    git(tmp_path, "init")
    assert not GitStatus(tmp_path).tracked_paths(tmp_path).folded


@pytest.mark.parametrize("damage", ["truncated", "empty", "renamed entry", "no shared index"])
def test_an_unreadable_index_is_an_error_whose_remedy_works(tmp_path: Path, damage: str) -> None:
    git(tmp_path, "init")
    create(tmp_path, "app.py")
    git(tmp_path, "add", "app.py")
    git(tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-m", "first")
    index = tmp_path / ".git/index"
    content = index.read_bytes()
    if damage == "no shared index":
        git(tmp_path, "update-index", "--split-index")
        next(tmp_path.glob(".git/sharedindex.*")).unlink()
    else:
        damaged = {"truncated": content[:40], "empty": b"", "renamed entry": content.replace(b"app.py", b"abc.py")}
        index.write_bytes(damaged[damage])

    with pytest.raises(FailedPrecondition, match=r"(?s)failed to read git's index.*`git reset`"):
        GitStatus(tmp_path).tracked_paths(tmp_path)

    index.rename(tmp_path / ".git/index.damaged")
    git(tmp_path, "reset")
    assert str(tmp_path / "app.py") in GitStatus(tmp_path).tracked_paths(tmp_path)


def test_a_repository_that_ignores_the_whole_project_does_not_count(tmp_path: Path) -> None:
    git(tmp_path, "init")
    create(tmp_path, "shop/app.py", "shop/x.log")
    (tmp_path / ".gitignore").write_text("*\n")
    (tmp_path / "shop/.gitignore").write_text("*.log\n")

    assert ignored(tmp_path / "shop", "app.py", "x.log") == {"x.log"}
