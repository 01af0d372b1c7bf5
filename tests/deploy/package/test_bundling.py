"""The cache, the checks of pinned hashes, and the file formats of a package build. Nothing is downloaded."""

import bz2
import hashlib
import json
import tarfile
from pathlib import Path
from zipfile import ZipFile, ZipInfo

import pytest

from pyswarm.deploy.package.bundle import archives, downloads, restic
from pyswarm.deploy.package.bundle.cache import cached
from pyswarm.deploy.package.bundle.downloads import Pin
from pyswarm.deploy.package.bundle.manifest import Part, write_manifest
from pyswarm.deploy.package.bundle.runtime import relocate
from pyswarm.deploy.package.bundle.targets import ARCHITECTURES
from pyswarm.deploy.package.bundle.wheels import unpack_wheel
from pyswarm.deploy.package.programs import BuildFailed


@pytest.fixture(autouse=True)
def private_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYSWARM_PACKAGE_CACHE", str(tmp_path / "cache"))


def cached_files(inputs: int, new_file: str) -> list[str]:
    return [file.name for file in cached("entry", inputs, lambda path: (path / new_file).touch()).iterdir()]


def test_a_cache_entry_is_kept_until_its_inputs_change():
    assert cached_files(1, "first") == ["first"]
    assert cached_files(1, "second") == ["first"]
    assert cached_files(2, "third") == ["third"]


@pytest.mark.parametrize("inputs", [1, 2])
def test_an_interrupted_cache_entry_is_filled_again(inputs: int):
    cached_files(1, "first")
    with pytest.raises(FileNotFoundError):
        cached_files(2, "missing/file")
    assert cached_files(inputs, "second") == ["second"]


def test_a_conda_package_with_another_hash_is_refused_every_time(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(downloads, "_rattler", lambda *_, cwd: "0" * 64)
    for _ in range(2):
        with pytest.raises(BuildFailed, match=r"openssl-.* is pinned"):
            downloads.conda_package("linux-64", "openssl")


def test_without_apt_restic_comes_from_its_release_if_the_hash_matches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(restic, "RELEASES", tmp_path.as_uri())
    file, archive = tmp_path / "v1.2.3/restic_1.2.3_linux_arm64.bz2", bz2.compress(b"program")
    pin, current = Pin(file.name, hashlib.sha256(archive).hexdigest()), downloads.read_pins(restic.ARM64_PINS)
    pins = current | {"GitHub": pin}
    with pytest.raises(BuildFailed, match="cannot download"):
        restic.fetch_for_arm64(pins, tmp_path)

    file.parent.mkdir()
    file.write_bytes(bz2.compress(b"another program"))
    with pytest.raises(BuildFailed, match="is pinned"):
        restic.fetch_for_arm64(pins, tmp_path)

    file.write_bytes(archive)
    restic.fetch_for_arm64(pins, tmp_path)
    assert (tmp_path / "restic").read_bytes() == b"program"
    assert json.loads((tmp_path / "part.json").read_text())["version"] == "1.2.3"
    assert restic.release_pin("1.2.3", current["GitHub"]) == pin


def test_a_build_can_exclude_debians_restic(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("UPSTREAM_RESTIC", "yes")
    assert list(restic.arm64_pins()) == ["GitHub"]
    monkeypatch.setenv("UPSTREAM_RESTIC", "1")
    with pytest.raises(BuildFailed, match="yes or no"):
        restic.arm64_pins()


def test_relocation_keeps_the_offsets_in_a_binary():
    content = b"a\0/a/placeholder/x:/a/placeholder/y\0b"
    assert relocate(content, b"/a/placeholder", is_binary=True) == b"a\0/opt/pyswarm/x:/opt/pyswarm/y\0\0\0\0\0b"


def test_a_part_without_the_text_of_its_licence_is_refused(tmp_path: Path):
    with pytest.raises(BuildFailed, match="cannot bundle example 1"):
        write_manifest(tmp_path, [Part("example", "1", "MIT", "PyPI", {})])


def test_ar_members_begin_at_even_offsets():
    members = {"odd": b"123", "even": b"12"}
    archive = archives.ar_archive(members)
    assert archive.index(b"even") == 8 + 60 + 4
    assert archives.ar_members(archive) == members


def test_modes_in_an_archive_do_not_depend_on_the_umask(tmp_path: Path):
    program = tmp_path / "pyswarm"
    program.mkdir(mode=0o700)
    (program / "data").touch(mode=0o600)
    with tarfile.open(archives.tarball(program, version="1", architecture=ARCHITECTURES["arm64"], out=tmp_path)) as tar:
        assert [tar.getmember(f"pyswarm{name}").mode for name in ("", "/data", "/install")] == [0o755, 0o644, 0o755]


def test_an_unpacked_wheel_keeps_its_shell_scripts_executable(tmp_path: Path):
    modes = {"lab/prepare-machine.sh": 0o755, "scripts/sourced.sh": 0o644}
    with ZipFile(tmp_path / "a.whl", "w") as wheel:
        for name, mode in modes.items():
            entry = ZipInfo(name)
            entry.external_attr = mode << 16
            wheel.writestr(entry, "")

    unpack_wheel(tmp_path / "a.whl", tmp_path)
    assert {name: (tmp_path / name).stat().st_mode & 0o777 for name in modes} == modes
