"""Projects on a file system that ignores case and Unicode normalization, as that of macOS does."""

import os
import subprocess
import unicodedata
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from lib.projects.project_mounts import Folder
from msgspec.structs import replace

from pyswarm.cli.library.projects.building.build_inputs import read_inputs, read_recipe
from pyswarm.cli.library.projects.building.builds import ImageBuild
from pyswarm.common.specs.storage.folder_manifest import Origin
from pyswarm.proto.errors import InvalidStackFile

COMPOSED, DECOMPOSED = "caf\u00e9", "cafe\u0301"
spellings = pytest.mark.parametrize(("written", "stored"), [("Site", "site"), (COMPOSED, DECOMPOSED)])


@pytest.fixture(autouse=True)
def own_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    """Lookups below `tmp_path` find a name in any spelling, and listings return the stored one."""
    listdir, access = os.listdir, os.access

    def stored(path: Any) -> Any:
        if not str(path).startswith(f"{tmp_path}/") or access(path, os.F_OK):
            return path
        parent, name = stored(Path(path).parent), Path(path).name
        siblings = listdir(parent) if access(f"{parent}/", os.F_OK) else ()
        by_key = {unicodedata.normalize("NFD", each).upper(): each for each in (name, *siblings)}
        return parent / by_key[unicodedata.normalize("NFD", name).upper()]

    def in_any_spelling(function: Callable[..., Any]) -> Callable[..., Any]:
        return lambda path, *arguments, **options: function(stored(path), *arguments, **options)

    for name in ("stat", "lstat", "listdir", "scandir", "open"):
        monkeypatch.setattr(os, name, in_any_spelling(getattr(os, name)))
    return Folder(tmp_path / "shop")


def configure_as_on_macos(folder: Folder) -> None:
    for key in ("core.ignoreCase", "core.precomposeUnicode"):
        subprocess.run(["git", "config", key, "true"], cwd=folder.path, check=True)


@spellings
def test_a_read_only_folder_is_shipped(folder: Folder, written: str, stored: str):
    folder.write({f"{stored}/public/index.html": "1"})
    planned = folder.plan(web=[f"./{written}/Public:/www:ro"])
    assert planned.sent("web:/www") == {f"{planned.mounts['web:/www'].subpath}/index.html"}


@spellings
@pytest.mark.parametrize("mode", ["ro", "rw"])
def test_a_single_file_is_sent(folder: Folder, written: str, stored: str, mode: str):
    folder.write({f"{stored}.conf": "1"})
    assert folder.plan(web=[f"./{written}.conf:/app.conf:{mode}"]).sent("web:/app.conf") == {f"{stored}.conf"}


def test_a_volume_is_named_after_the_compose_files_spelling(folder: Folder):
    folder.track({"site/index.html": "1"})
    planned = folder.plan(web=["./Site:/www"])
    assert planned.mounts["web:/www"].source == "shop_dir.Site"
    assert planned.manifest("web:/www")["index.html"].origin is Origin.TRACKED


@spellings
def test_data_is_not_shipped_with_the_folder_around_it(folder: Folder, written: str, stored: str):
    folder.write({"app/main.py": "1", f"app/{stored}/customers.bin": "1"})
    planned = folder.plan(web=["./app:/app:ro"], db=[f"./app/{written}:/var/lib/mysql"])
    assert planned.sent("web:/app") == {"app/main.py"}


@spellings
def test_a_second_spelling_inside_a_volume_is_refused_unless_it_is_deployed(folder: Folder, written: str, stored: str):
    folder.write({"app/main.py": "1", f"app/{written}/index.html": "1"})
    deployed = folder.plan(web=["./app:/app", f"./app/{written}:/www"]).running()
    (folder.path / "app" / written).rename(folder.path / "app" / stored)
    with pytest.raises(InvalidStackFile, match="is spelled"):
        folder.plan()
    assert folder.plan(deployed).mounts["web:/www"].subpath == written


@spellings
def test_a_build_context_is_read_in_any_spelling(folder: Folder, written: str, stored: str):
    folder.write({f"{stored}/main.py": "1"})
    build = ImageBuild(name="web", stack="shop", context=folder.path / stored, dockerfile_text="FROM scratch\nCOPY . /")
    other = replace(build, context=folder.path / written)
    assert read_inputs(read_recipe(other), {}).digest == read_inputs(read_recipe(build), {}).digest


def test_spellings_are_different_folders_on_other_file_systems(tmp_path: Path):
    folder = Folder(tmp_path / "shop")
    folder.write({"site/lower.html": "1", "SITE/upper.html": "1"})
    planned = folder.plan(a=["./site:/www:ro"], b=["./SITE:/www:ro"], c=["./Site:/www:ro"])
    assert [planned.sent(f"{name}:/www") for name in "abc"] == [{"site/lower.html"}, {"SITE/upper.html"}, set()]


@spellings
def test_gits_settings_decide_whether_another_spelling_is_tracked(folder: Folder, written: str, stored: str):
    folder.track({f"app/{written}.py": "1"})
    (folder.path / f"app/{written}.py").rename(folder.path / f"app/{stored}.py")
    assert folder.plan(web=["./app:/app"]).manifest("web:/app")[f"{stored}.py"].origin is Origin.UNTRACKED
    configure_as_on_macos(folder)
    assert folder.plan().manifest("web:/app")[f"{stored}.py"].origin is Origin.TRACKED


@spellings
def test_gits_settings_decide_whether_another_spelling_is_ignored(folder: Folder, written: str, stored: str):
    folder.track({"App/package.json": "{}", "App/.gitignore": f"/{written}.key\n"})
    folder.write({f"App/{stored}.key": "private"})
    assert f"App/{stored}.key" in folder.plan(web=["./App:/app:ro"]).sent("web:/app")
    configure_as_on_macos(folder)
    assert f"App/{stored}.key" not in folder.plan().sent("web:/app")
