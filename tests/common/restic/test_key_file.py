"""The real restic opens a repository whose key file was replaced, also if that failed or was interrupted."""

import errno
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from pyswarm.common.restic import commands, key_file
from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.failures import WrongPassword
from pyswarm.common.restic.key_file import lower_scrypt_cost
from pyswarm.common.restic.repository import Repository

pytestmark = pytest.mark.long

PASSWORD = "password"


def run_restic(repository: Path, *arguments: str) -> bytes:
    environment = commands.environment(Repository(str(repository.parent), repository.name, PASSWORD), os.environ)
    return subprocess.run(["restic", "--no-cache", *arguments], env=environment, check=True, capture_output=True).stdout


def key_files(repository: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in (repository / "keys").iterdir()}


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    repository = tmp_path_factory.mktemp("target") / "cluster"
    run_restic(repository, "init")
    return repository


@pytest.fixture
def repository(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original, tmp_path / "cluster")


async def test_a_new_repository_has_one_private_key_file_with_a_low_cost(tmp_path: Path) -> None:
    await Restic(Repository(str(tmp_path), "cluster", PASSWORD)).init()
    (path,) = (tmp_path / "cluster/keys").iterdir()
    key = json.loads(path.read_bytes())
    assert (key["N"], key["r"], key["p"], path.stat().st_mode & 0o077) == (16384, 8, 1, 0)
    run_restic(tmp_path / "cluster", "check")
    with pytest.raises(WrongPassword):
        await Restic(Repository(str(tmp_path), "cluster", "wrong")).snapshots()


def test_a_key_file_that_cannot_be_authenticated_is_not_replaced(repository: Path, original: Path) -> None:
    lower_scrypt_cost(repository, "wrong")
    assert key_files(repository) == key_files(original)


@pytest.mark.parametrize(("owner", "step", "count"), [(key_file, "atomic_write", 1), (Path, "unlink", 2)])
def test_the_old_key_file_stays_until_the_new_one_is_written(
    repository: Path, original: Path, monkeypatch: pytest.MonkeyPatch, owner: object, step: str, count: int
) -> None:
    def fail(*_arguments: object, **_options: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(owner, step, fail)
        lower_scrypt_cost(repository, PASSWORD)
    assert key_files(repository).items() >= key_files(original).items()
    assert len(key_files(repository)) == count
    assert run_restic(repository, "cat", "--no-lock", "config")
