"""Merges into a real directory: the three-way rules, links that a program made, and interruptions at every step."""

import os
import random
import shutil
import stat
from contextlib import suppress
from itertools import count
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from pyswarm.agent_runtime.kernel.descriptors import directory_descriptor
from pyswarm.agent_runtime.volume.kept.records import KeptReason
from pyswarm.agent_runtime.volume.merge import files
from pyswarm.agent_runtime.volume.merge import folder as folder_module
from pyswarm.agent_runtime.volume.merge.folder import Folder
from pyswarm.agent_runtime.volume.merge.plan import Conflict, Deploy, is_superseded
from pyswarm.common.specs.folder_manifest import FileVersion, Manifest, Origin, decode_manifest
from pyswarm.proto.errors import InvalidArgument

SQLITE = "SQLite format 3\0"
ME = os.getuid(), os.getgid()


def write(root: Path, tree: dict[str, str]) -> None:
    """A text that starts with `->` is a link."""
    for name, text in tree.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).symlink_to(text[2:]) if text.startswith("->") else (root / name).write_text(text)


def read(root: Path) -> dict[str, str]:
    paths = [path for path in root.rglob("*") if path.is_symlink() or path.is_file()]
    return {str(p.relative_to(root)): f"->{p.readlink()}" if p.is_symlink() else p.read_text() for p in paths}


class Volume:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.data = directory / "volume/_data"
        self.data.mkdir(parents=True)
        self.folder = Folder(self.data.parent)
        self.kept: dict[str, tuple[KeptReason, object]] = {}
        self._numbers = count(1)

    def deploy(self, tree, *, top="", since=None, origin=Origin.TRACKED, modes=None, **of_manifest):
        number = next(self._numbers)
        image = self.directory / f"image{number}"
        image.mkdir()
        write(image, tree)
        for name, mode in (modes or {}).items():
            (image / name).chmod(mode)
        with directory_descriptor(image) as root:
            versions = files.read_manifest(root, "/").files
            manifest = Manifest(
                {p: replace(v, origin=Origin.TRACKED if v.is_directory else origin) for p, v in versions.items()},
                **of_manifest,
            )
            deploy = Deploy(image.name, since or number)
            return self.folder.merge(root, manifest, top.encode(), deploy, author=ME, keep=self.keep).conflicts

    def keep(self, reason, root, paths):
        directory = Path(os.readlink(f"/proc/self/fd/{root}"))
        contents = read(directory)
        for path in map(os.fsdecode, paths):
            self.kept[path] = reason, read(directory / path) if path not in contents else contents[path]

    def choose(self, **program_wins):
        choices = {name.encode(): wins for name, wins in program_wins.items()}
        self.folder.write_state(replace(self.folder.read_state(), program_wins=choices))

    @property
    def files(self):
        return read(self.data)


@pytest.fixture
def volume(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)
    return Volume(tmp_path)


def test_each_sides_changes_survive(volume):
    volume.deploy({"edited": "1", "dir/deleted": "1", "written": "1", "removed": "1", "link": "->a"})
    write(volume.data, {"written": "program", "dir/own": "program"})
    (volume.data / "removed").unlink()

    conflicts = volume.deploy({"edited": "2", "new/added": "2", "written": "1", "removed": "1", "link": "->b"})

    assert volume.files == {"edited": "2", "new/added": "2", "written": "program", "dir/own": "program", "link": "->b"}
    assert not conflicts
    assert not volume.kept


@pytest.mark.parametrize("second", [{"a": "author"}, {}], ids=["changed", "deleted"])
def test_the_deploy_wins_a_conflict_and_the_programs_version_is_kept(volume, second):
    volume.deploy({"a": "1"})
    write(volume.data, {"a": "program"})
    assert volume.deploy(second) == {b"a": Conflict.UNDECIDED}
    assert volume.files == second
    assert volume.kept == {"a": (KeptReason.CONFLICT, "program")}


def test_a_choice_for_the_program_holds_for_later_deploys(volume):
    volume.deploy({"a": "1"})
    write(volume.data, {"a": "program"})
    volume.choose(a=True)
    for text in "23":
        assert volume.deploy({"a": text, "b": text}) == {b"a": Conflict.PROGRAM_WINS}
        assert volume.files == {"a": "program", "b": text}


def test_kept_files_are_named_relative_to_their_mount(volume):
    volume.deploy({"a": "1"}, top="config")
    write(volume.data, {"config/a": "program"})
    volume.deploy({"a": "2"}, top="config")
    assert volume.kept == {"a": (KeptReason.CONFLICT, "program")}


def test_nothing_is_replaced_if_the_programs_version_cannot_be_kept(volume, monkeypatch):
    volume.deploy({"a": "1"})
    write(volume.data, {"a": "program"})

    def fail(*_):
        raise OSError("disk full")

    monkeypatch.setattr(volume, "keep", fail)
    with pytest.raises(OSError, match="disk full"):
        volume.deploy({"a": "2"})
    assert volume.files == {"a": "program"}


def test_a_database_is_never_replaced_or_deleted_even_if_it_looks_unchanged(volume):
    volume.deploy({"store": SQLITE})
    assert volume.deploy({"store": f"{SQLITE}new"}) == {b"store": Conflict.DATABASE}
    volume.deploy({})
    assert volume.files == {"store": SQLITE}


def test_an_absent_file_is_deleted_only_as_its_origin_allows(volume):
    volume.deploy({".env": "1"}, origin=Origin.UNTRACKED)
    volume.deploy({"notes": "1"}, origin=Origin.UNVERSIONED)
    volume.deploy({})
    assert volume.files == {".env": "1"}
    assert volume.kept == {"notes": (KeptReason.DELETED, "1")}
    assert not volume.deploy({".env": "2"})


def test_a_change_of_mode_is_no_write_and_only_the_authors_is_applied(volume):
    volume.deploy({"a": "1", "b": "1"})
    (volume.data / "a").chmod(0o600)
    write(volume.data, {"b": "program"})

    assert not volume.deploy({"a": "2", "b": "1"}, modes={"b": 0o755})

    assert volume.files == {"a": "2", "b": "program"}
    assert [stat.S_IMODE((volume.data / name).stat().st_mode) for name in "ab"] == [0o600, 0o755]


def test_a_link_that_a_program_made_is_not_followed(volume, tmp_path):
    write(tmp_path, {"outside/a": "1", "outside/gone": "1"})
    volume.deploy({"dir/a": "1", "dir/gone": "1", "file": "1"})
    shutil.rmtree(volume.data / "dir")
    (volume.data / "file").unlink()
    write(volume.data, {"dir": f"->{tmp_path}/outside", "file": f"->{tmp_path}/outside/a"})

    volume.deploy({"dir/a": "2", "file": "2"}, modes={"file": 0o700})

    assert read(tmp_path / "outside") == {"a": "1", "gone": "1"}
    assert volume.files == {"dir/a": "2", "file": "2"}
    assert volume.kept.keys() == {"dir", "file"}


def test_a_programs_files_are_kept_when_a_file_takes_their_directorys_place(volume):
    volume.deploy({"x/a": "1"})
    write(volume.data, {"x/own": "program"})
    volume.deploy({"x": "file"})
    assert volume.files == {"x": "file"}
    assert volume.kept["x"][1]["own"] == "program"


def test_a_mount_changes_only_its_subpath_and_never_undoes_a_later_deploy(volume):
    volume.deploy({"app": "1", "static/a": "1"}, since=10)
    volume.deploy({"a": "3"}, top="static", since=30)
    assert volume.files == {"app": "1", "static/a": "3"}
    volume.deploy({"app": "2", "static/a": "2"}, since=20)
    assert volume.files == {"app": "2", "static/a": "3"}

    state = volume.folder.read_state()
    assert is_superseded(state, b"", Deploy("old", 10))
    assert is_superseded(state, b"static/css", Deploy("old", 25))
    assert not is_superseded(state, b"", Deploy("rolled back", 40))


def test_a_private_copy_is_carried_over_whole_or_not_at_all(volume, tmp_path):
    volume.deploy({"changed": "1", "deleted": "1", "store": SQLITE})

    def carry_over(name, tree):
        write(tmp_path / name / "top", tree)
        with directory_descriptor(tmp_path / name) as view:
            paths = [f"top/{path}".encode() for path in (*tree, "deleted")]
            return volume.folder.carry_over(view, b"top", paths, b"", volume.keep)

    written = {"changed": "web", "store": f"{SQLITE}rows", "store-wal": "web"}
    assert carry_over("web", written)
    assert not carry_over("worker", {"store": f"{SQLITE}other", "store-journal": "worker"})
    assert volume.files == written


class Interrupted(BaseException):
    pass


def random_tree(generator: random.Random) -> dict[str, str]:
    tree = {}
    for name in "abc":
        kind = generator.choice(["absent", "file", "link", "directory", "directory"])
        paths = {"absent": [], "directory": [f"{name}/x", f"{name}/y/z"][: generator.randint(1, 2)]}.get(kind, [name])
        tree |= {path: "->" * (kind == "link") + generator.choice("12") for path in paths}
    return tree


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_any_deploy_after_an_interrupted_one_gives_its_own_files(tmp_path, monkeypatch, seed):
    generator, steps_left = random.Random(seed), [-1]
    first, second, third = (random_tree(generator) for _ in range(3))
    third = generator.choice([first, second, third])

    def interruptible(function):
        def call(*args, **kwargs):
            steps_left[0] -= 1
            if steps_left[0] == 0:
                raise Interrupted
            return function(*args, **kwargs)

        return call

    monkeypatch.setattr(os, "fsync", lambda _: None)
    for owner, name in ((os, "rename"), (files, "remove"), (folder_module, "atomic_write")):
        monkeypatch.setattr(owner, name, interruptible(getattr(owner, name)))
    for step in count(1):
        volume, steps_left[0] = Volume(tmp_path / str(step)), -1
        volume.deploy(first)
        write(volume.data, {"own": "program"})
        steps_left[0] = step
        with suppress(Interrupted):
            volume.deploy(second)
        was_interrupted, steps_left[0] = steps_left[0] <= 0, -1

        assert not volume.deploy(third)
        assert volume.files == {**third, "own": "program"}
        assert not volume.kept
        if not was_interrupted:
            break
    assert step > 2


@pytest.mark.parametrize("path", [b"../x", b"/x", b"a/../x", b"missing/x", b"link/x", b"a\0"])
def test_a_manifest_cannot_name_a_path_outside_its_directories(path):
    directory, link = FileVersion(stat.S_IFDIR), FileVersion(stat.S_IFLNK)
    manifest = Manifest({b"": directory, b"a": directory, b"link": link, path: FileVersion(stat.S_IFREG)})
    with pytest.raises(InvalidArgument):
        decode_manifest(msgspec.msgpack.encode(manifest))


def test_a_link_in_place_of_a_directory_with_a_programs_files_is_a_conflict(volume):
    volume.deploy({"uploads/.gitkeep": ""})
    write(volume.data, {"uploads/2024/a.png": "program"})
    volume.choose(uploads=True)
    assert volume.deploy({"uploads": "->/mnt/uploads"}) == {b"uploads": Conflict.PROGRAM_WINS}
    assert volume.files == {"uploads/2024/a.png": "program"}


def test_a_directory_with_a_database_is_never_replaced(volume):
    volume.deploy({"x/a": "1"})
    write(volume.data, {"x/store": SQLITE})
    assert volume.deploy({"x": "file"}) == {b"x": Conflict.DATABASE}
    assert volume.files == {"x/store": SQLITE}


def test_spared_paths_stay_also_in_later_deploys(volume):
    volume.deploy({"spool/a": "1", "spool/b": "1", "store-wal": "1", "deleted": "1"})
    write(volume.data, {"spool/a": "program"})
    assert not volume.deploy({}, spared=(b"spool", b"store-wal"))
    assert not volume.deploy({})
    assert volume.files == {"spool/a": "program", "spool/b": "1", "store-wal": "1"}


def test_a_choice_for_an_added_file_outlasts_the_merge_of_another_mount(volume):
    volume.deploy({"static/a": "1"})
    write(volume.data, {"added": "program"})
    volume.choose(added=True)
    volume.deploy({"a": "2"}, top="static")
    assert volume.deploy({"static/a": "2", "added": "author"}) == {b"added": Conflict.PROGRAM_WINS}
