"""Layer archives are reproduced byte for byte from their recipes, whichever tool wrote them."""

import gzip
import io
import os
import subprocess
import tarfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples
from lib.images.oci_images import digest_of, entry, folder, hard_link, layer_tar, symlink

from pyswarm.agent_runtime.image.content import WrongDigest
from pyswarm.agent_runtime.image.layers import tar_split_writer
from pyswarm.agent_runtime.image.layers.layer_store import LayerStore
from pyswarm.agent_runtime.image.layers.safe_paths import BadLayer
from pyswarm.agent_runtime.image.layers.tar_split_writer import RecipeWriter
from pyswarm.proto.errors import NotFound

pytestmark = pytest.mark.kernel  # only root can give unpacked files their owners

LARGE = os.urandom(3_000_000)


def given_back(folder: Path, tar: bytes) -> bytes:
    """Unpack an archive and put it together again."""
    (folder / "blob").write_bytes(gzip.compress(tar, 0))
    store = LayerStore(folder / "layers")
    store.unpack(folder / "blob", digest_of(tar), digest_of(tar))
    assert len(os.listdir(folder / "layers")) == 1, "no temporary directory is left"
    return b"".join(store.archive(digest_of(tar), digest_of(tar)))


@pytest.fixture(scope="module")
def tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with files of every kind."""
    top = tmp_path_factory.mktemp("tree")
    (top / ("d" * 90) / ("e" * 90)).mkdir(parents=True)
    (top / ("d" * 90) / ("e" * 90) / ("f" * 90)).write_bytes(b"long")
    (top / "large").write_bytes(LARGE)
    os.link(top / "large", top / "linked")
    (top / "link").symlink_to("l" * 150)
    (top / "empty").touch()
    with (top / "sparse").open("wb") as file:
        for place in (1 << 16, 1 << 20, (1 << 22) - 1):
            file.seek(place)
            file.write(b"x" * 5000)
    return top


SPARSE = ("--sparse", "--blocking-factor=200")


@pytest.mark.long
@pytest.mark.parametrize(
    ("form", "options"),
    [("gnu", ()), ("oldgnu", ()), ("pax", ()), ("ustar", ()), ("gnu", SPARSE), ("oldgnu", SPARSE), ("pax", SPARSE)],
)
def test_gnu_tar_archives_round_trip(tree: Path, tmp_path: Path, form: str, options: tuple[str, ...]) -> None:
    command = ["tar", "-C", str(tree), f"--format={form}", *options, "-c", "."]
    made = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, check=False).stdout
    assert len(made) > 3_000_000
    assert given_back(tmp_path, made) == made


@pytest.mark.long
@pytest.mark.parametrize("form", [tarfile.PAX_FORMAT, tarfile.GNU_FORMAT])
def test_python_tarfile_archives_round_trip(tree: Path, tmp_path: Path, form: int) -> None:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=form) as tar:
        tar.add(tree, "./")
    assert given_back(tmp_path, out.getvalue()) == out.getvalue()


@pytest.mark.long
@pytest.mark.parametrize(
    "tar",
    [
        pytest.param(layer_tar(entry("a", LARGE), entry("a", b"new")), id="a name twice"),
        pytest.param(layer_tar(entry("a", LARGE), entry("a", LARGE[:2_000_000])), id="a name twice, much the same"),
        pytest.param(layer_tar(entry("a", b"1"), entry("a", b"22"), entry("a", b"333")), id="a name three times"),
        pytest.param(layer_tar(entry("a", b"1"), hard_link("b", "a"), entry("a", b"2")), id="a link's target replaced"),
        pytest.param(
            layer_tar(
                *(entry("d/a", b"1"), entry("d/a", b"2"), entry("d", b"3"), folder("d")),
                *(entry("d/a", b"4"), entry("d/b", b"5"), entry("d/a", b"6")),
            ),
            id="a file and its folder replaced in turn",
        ),
        pytest.param(layer_tar(entry("d/a", LARGE), entry("d", b"x")), id="a folder replaced by a file"),
        pytest.param(
            layer_tar(entry("a", b"x"), entry("a", b"y"), entry(".wh.b", b"z"), folder(".wh.b/c")),
            id="a whiteout as folder",
        ),
        pytest.param(layer_tar(folder("d"), symlink("l", "d"), entry("l/a", LARGE)), id="through a link"),
        pytest.param(
            layer_tar(folder("d"), symlink("l", "d"), entry("l/a", LARGE), entry("l", b"x")), id="through one that goes"
        ),
        pytest.param(layer_tar(entry(".wh..wh.plnk/1", b"x"), hard_link("a", ".wh..wh.plnk/1")), id="notes of AUFS"),
        pytest.param(layer_tar(entry(".wh.a", LARGE), entry(".wh..wh..opq", b"x")), id="whiteouts with content"),
        pytest.param(layer_tar(entry("a", LARGE)) + bytes(100_000) + b"rest", id="more after the end"),
        pytest.param(layer_tar(entry("a", b"x"))[:1024], id="no end"),
        pytest.param(layer_tar(), id="nothing"),
    ],
)
def test_what_only_the_archive_has_is_in_the_recipe(tmp_path: Path, tar: bytes) -> None:
    assert given_back(tmp_path, tar) == tar


NAMES = st.lists(st.sampled_from(["a", "b", "l", "..", ".wh.a", ".wh..wh..opq"]), min_size=1, max_size=3).map("/".join)
MEMBERS = st.one_of(
    st.builds(entry, NAMES, st.binary(max_size=1500)),
    NAMES.map(folder),
    st.builds(symlink, NAMES, NAMES),
    st.builds(hard_link, NAMES, NAMES),
)


@settings(max_examples=examples(40), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(members=st.lists(MEMBERS, max_size=8))
def test_any_archive_is_refused_or_round_trips(tmp_path_factory: pytest.TempPathFactory, members: list[object]) -> None:
    tar = layer_tar(*members)  # type: ignore[arg-type]
    try:
        assert given_back(tmp_path_factory.mktemp("layer"), tar) == tar
    except BadLayer:
        pass


@pytest.mark.parametrize("sparse_map", ["0,5000", "0,1,-5,1", "0,-1"])
def test_a_sparse_map_that_does_not_fit_its_entry_is_refused(tmp_path: Path, sparse_map: str) -> None:
    info = tarfile.TarInfo("sparse")
    info.size, info.pax_headers = 2, {"GNU.sparse.map": sparse_map}
    with pytest.raises(BadLayer, match="sparse map"):
        given_back(tmp_path, info.tobuf(tarfile.PAX_FORMAT) + b"xy".ljust(512, b"\0") + layer_tar(entry("a", LARGE)))


@pytest.mark.long
def test_a_recipe_is_small_and_knows_the_sizes(tmp_path: Path) -> None:
    tar = layer_tar(entry("a", LARGE), *(entry(f"d/{number}", b"x" * 10) for number in range(1000)))
    assert given_back(tmp_path, tar) == tar
    store = LayerStore(tmp_path / "layers")
    assert store.recipes.sizes(digest_of(tar)) == (len(tar), len(LARGE) + 10_000)
    assert store.recipes.path(digest_of(tar)).stat().st_size < 30_000


@pytest.mark.long
def test_a_file_that_comes_twice_is_not_copied_into_the_recipe(tmp_path: Path) -> None:
    tar = layer_tar(entry("a", LARGE), entry("a", LARGE))
    assert given_back(tmp_path, tar) == tar
    assert LayerStore(tmp_path / "layers").recipes.path(digest_of(tar)).stat().st_size < 1000


@pytest.mark.long
def test_files_that_only_the_archive_has_are_not_kept_in_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiting = 0

    def feed(self: RecipeWriter, data: bytes) -> None:
        nonlocal waiting
        RecipeWriter.feed(self, data)
        waiting = max(waiting, len(self._literal) + len(self._records))

    monkeypatch.setattr(tar_split_writer, "RecipeWriter", type("Watching", (RecipeWriter,), {"feed": feed}))
    tar = layer_tar(entry("a", LARGE * 3), entry("a", b"new"))
    assert given_back(tmp_path, tar) == tar
    assert 0 < waiting < len(LARGE)


def change_a_byte(layer: Path) -> None:
    with (layer / "a").open("r+b") as file:
        file.write(b"?")


def cut_short(layer: Path) -> None:
    os.truncate(layer / "a", 5)


def put_a_link(layer: Path) -> None:
    (layer / "a").unlink()
    (layer / "a").symlink_to("/etc/passwd")


@pytest.mark.parametrize("damage", [change_a_byte, cut_short, put_a_link])
def test_a_damaged_layer_is_an_error_and_never_an_archive(tmp_path: Path, damage: object) -> None:
    tar = layer_tar(entry("a", b"content"))
    given_back(tmp_path, tar)
    store = LayerStore(tmp_path / "layers")
    damage(store.path(digest_of(tar)))  # type: ignore[operator]
    with pytest.raises(WrongDigest, match="damaged"):
        list(store.archive(digest_of(tar), digest_of(tar)))


def test_a_layer_of_a_version_without_recipes_is_unpacked_again_for_one(tmp_path: Path) -> None:
    tar = layer_tar(entry("a", b"content"))
    given_back(tmp_path, tar)
    store = LayerStore(tmp_path / "layers")
    store.recipes.remove(digest_of(tar))
    inode = (store.path(digest_of(tar)) / "a").stat().st_ino
    with pytest.raises(NotFound, match="earlier version"):
        list(store.archive(digest_of(tar), digest_of(tar)))

    assert given_back(tmp_path, tar) == tar
    assert (store.path(digest_of(tar)) / "a").stat().st_ino == inode, "containers run from the files that are there"
