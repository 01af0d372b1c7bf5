"""`sudo -E` keeps the user's HOME. What a command stores there must stay usable without sudo."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from lib.pki.imported_cas import make_ca

from pyswarm.cli.contexts import store
from pyswarm.cli.contexts.credentials import Credentials
from pyswarm.cli.library.projects.building.file_hashes import cache_directory, write_cache
from pyswarm.deploy.machines import records

pytestmark = pytest.mark.kernel

UID, GID = 47110, 47111


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    home = tmp_path / "home"
    home.mkdir()
    os.chown(home, UID, GID)
    monkeypatch.setenv("HOME", str(home))
    for name in ("PYSWARM_CONFIG", "PYSWARM_DEPLOYMENTS", "XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME"):
        monkeypatch.delenv(name, raising=False)
    return home


def store_context() -> None:
    ca = make_ca()
    credentials = Credentials(key_pem=ca.key_pem, roots_pem=ca.certificate_pem, addresses=("192.0.2.1:2377",))
    store.create_context("prod", store.ContextConfig(credentials=credentials)).learn(user="ann")
    store.set_current_context("prod")


def store_cache() -> None:
    write_cache(cache_directory() / "file-hashes/project", {})


def store_deployment() -> None:
    directory = records.deployments_directory() / "prod"
    with records.locked(directory, expected=None):
        (directory / records._FILE).touch()
        (directory / "known_hosts").touch()


def owners(directory: Path) -> set[tuple[int, int]]:
    return {(path.lstat().st_uid, path.lstat().st_gid) for path in directory.rglob("*")}


@pytest.mark.parametrize("write", [store_context, store_cache, store_deployment])
def test_files_in_the_home_folder_belong_to_its_owner(home: Path, write: Callable[[], None]) -> None:
    write()
    assert owners(home) == {(UID, GID)}


def test_files_that_a_link_puts_outside_the_home_folder_stay_roots(home: Path, tmp_path: Path) -> None:
    (tmp_path / "elsewhere").mkdir()
    (home / ".config").symlink_to(tmp_path / "elsewhere")
    store_context()
    assert owners(tmp_path / "elsewhere") == {(0, 0)}
