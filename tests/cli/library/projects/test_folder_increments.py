"""A large folder's image is built on its predecessor only where that gives the files of its manifest."""

import builtins
import io
import os
from collections import defaultdict

import pytest
from lib.projects.project_mounts import Folder

from pyswarm.cli.library.projects.building import folder_increments
from pyswarm.cli.library.projects.building.build_inputs import read_inputs, read_recipe
from pyswarm.cli.library.projects.images import build_request


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(folder_increments, "FILES_MIN", 3)
    folder = Folder(tmp_path / "shop")
    folder.write({"src/a/one.py": "1", "src/a/two.py": "1", "src/b/three.py": "1"})
    (folder.path / "src/link").symlink_to("a")
    return folder


def build(folder, stored):
    """Return the image that a build starts from and the paths that it copies, and add its result to `stored`."""
    recipe = read_recipe(folder.plan(web=["./src:/src"]).build("web:/src"))
    inputs = read_inputs(recipe, {})
    request = build_request(recipe, {}, inputs)
    inputs, image = folder_increments.make_incremental("files", request, inputs, stored.values())
    stored[inputs.digest] = f"image{len(stored)}"
    folder_increments.remember_build("files", stored[inputs.digest], image)
    bases = [context.address for context in request.named_contexts.values()]
    return bases, [entry.path.decode() for entry in inputs.directories[""].listing(())]


def test_an_edit_copies_only_its_file_until_the_image_has_too_many_layers(folder, monkeypatch):
    monkeypatch.setattr(folder_increments, "LAYERS_MAX", 2)
    stored = {}
    assert not build(folder, stored)[0]
    folder.write({"src/a/two.py": "edited"})
    assert build(folder, stored) == (["docker-image://image0"], ["a", "a/two.py", ".pyswarm-manifest"])
    folder.write({"src/a/two.py": "again"})
    assert not build(folder, stored)[0]


@pytest.mark.parametrize("change", ["other type", "other link", "another client's image", "image is gone"])
def test_the_whole_folder_is_built_where_a_layer_would_not_do(folder, change):
    stored = {}
    build(folder, stored)
    folder.write({"src/a/two.py": "edited"})
    if change == "other type":
        (folder.path / "src/a/one.py").unlink()
        assert build(folder, stored)[0]  # the file is still in a lower layer
        folder.write({"src/a/one.py/inner.py": "1"})
    elif change == "other link":
        (folder.path / "src/link").unlink()
        (folder.path / "src/link").symlink_to("b")
    elif change == "another client's image":
        stored = dict.fromkeys(stored, "other")
    else:
        stored.clear()
    bases, paths = build(folder, stored)
    assert not bases
    assert "b/three.py" in paths


def test_an_unchanged_file_costs_one_lstat_and_is_not_opened(folder, monkeypatch):
    for path in folder.path.rglob("*.py"):
        os.utime(path, (1, 1))  # the hash of a recent file is not cached
    stored = {}
    build(folder, stored)
    folder.write({"src/a/two.py": "2"})
    os.utime(folder.path / "src/a/two.py", (2, 2))
    calls = defaultdict(list)

    def record(module, name):
        function = getattr(module, name)

        def recording(path, *arguments, **options):
            calls[os.path.basename(str(path))].append(name)
            return function(path, *arguments, **options)

        monkeypatch.setattr(module, name, recording)

    for module, name in ((os, "stat"), (os, "lstat"), (os, "open"), (io, "open"), (builtins, "open")):
        record(module, name)
    build(folder, stored)
    assert [calls[name] for name in ("one.py", "two.py", "three.py")] == [["lstat"], ["lstat", "open"], ["lstat"]]
