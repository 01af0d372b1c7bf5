"""What a package needs is read from its content, and checked before anything is installed."""

import gzip
import hashlib
import subprocess
from pathlib import Path

import pytest
from lib.fakes.packages import deb_bytes, tar_bytes

from pyswarm.deploy.machines.interface import Artefact, DeployError
from pyswarm.deploy.machines.package_requirements import (
    DEBIAN_12,
    DEBIAN_13,
    Requirements,
    check_distribution,
    requirements_of,
)
from pyswarm.deploy.machines.steps.machine_info import check_package_fits, distribution_warnings, parse_machine_info


def stored(file: Path, content: bytes) -> Artefact:
    file.write_bytes(content)
    return Artefact(file.name, hashlib.sha256(content).hexdigest(), path=str(file))


@pytest.mark.parametrize("compression", ["zstd", "xz", "gzip"])
def test_a_deb_from_dpkg_deb_states_its_requirements(tmp_path: Path, compression: str) -> None:
    (tmp_path / "root/DEBIAN").mkdir(parents=True)
    (tmp_path / "root/DEBIAN").chmod(0o755)
    (tmp_path / "root/DEBIAN/control").write_text(
        "Package: pyswarm\nVersion: 1\nArchitecture: all\nMaintainer: a <a@localhost>\nDescription: a\n"
        "Depends: python3.14, libc6 (>= 2.41), libgcc-s1\n"
    )
    file = tmp_path / "renamed.deb"
    subprocess.run(
        ["dpkg-deb", f"-Z{compression}", "--build", tmp_path / "root", file], check=True, capture_output=True
    )
    assert requirements_of(stored(file, file.read_bytes())) == Requirements("3.14", "2.41")


def test_a_tarball_needs_the_latest_symbol_version_of_its_libraries(tmp_path: Path) -> None:
    site = "pyswarm/lib/python3.12/site-packages"
    files = {
        f"{site}/a.so": b"\0GLIBC_2.4\0GLIBC_2.38\0",
        f"{site}/b.so.1": b"\0GLIBC_2.2.5\0",
        "c.py": b"\0GLIBC_2.99\0",
    }
    assert requirements_of(stored(tmp_path / "p.tar.gz", gzip.compress(tar_bytes(files)))) == Requirements(
        "3.12", "2.38"
    )


def test_of_a_url_only_the_name_is_known() -> None:
    artefact = Artefact("pyswarm_1-py3.13_amd64.deb", "a" * 64, url="https://example.test/p")
    assert requirements_of(artefact) == Requirements("3.13", "")


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("p.deb", deb_bytes()[:150]),
        ("p.tar.gz", b"\x1f\x8b"),
        ("p.tar.gz", gzip.compress(tar_bytes({"a": b"", "b.so": b"\0GLIBC_2.99\0"})[:600])),
    ],
    ids=["deb", "tar", "second header"],
)
def test_a_truncated_package_is_refused(tmp_path: Path, name: str, content: bytes) -> None:
    with pytest.raises(DeployError, match=f"cannot read the package {name}"):
        requirements_of(stored(tmp_path / name, content))


def test_a_package_fits_its_own_distribution_and_later_c_libraries() -> None:
    check_distribution(Requirements("3.11", "2.36"), DEBIAN_12)
    check_distribution(Requirements("3.13", "2.4"), DEBIAN_13)
    with pytest.raises(DeployError, match=r"2\.37 or later, but Debian 12 has 2\.36"):
        check_distribution(Requirements("3.11", "2.37"), DEBIAN_12)


@pytest.mark.parametrize(
    ("content", "words"),
    [(deb_bytes(glibc="2.41"), "2.41 or later, but w1 has 2.36"), (deb_bytes(python="3.14"), "3.14, and w1 has 3.11")],
    ids=["libc6", "python"],
)
def test_an_existing_machine_refuses_a_package_from_a_newer_system(tmp_path: Path, content: bytes, words: str) -> None:
    info = parse_machine_info("system=Linux\narchitecture=amd64\npythons=3.11\nglibc=2.36")
    artefact = stored(tmp_path / "renamed.deb", content)
    with pytest.raises(DeployError, match=words):
        check_package_fits("w1", info, artefact, requirements_of(artefact))


@pytest.mark.parametrize(("python", "glibc"), [("3.12", "2.39"), ("3.14", "2.43")], ids=["24.04", "26.04"])
def test_an_ubuntu_machine_demands_the_package_for_its_python_and_is_warned_about(
    tmp_path: Path, python: str, glibc: str
) -> None:
    info = parse_machine_info(f"system=Linux\ndistribution=ubuntu\narchitecture=amd64\npythons={python}\nglibc={glibc}")
    fitting = stored(tmp_path / "fitting.deb", deb_bytes(python=python, glibc=glibc))
    check_package_fits("w1", info, fitting, requirements_of(fitting))
    other = stored(tmp_path / "other.deb", deb_bytes(python="3.13"))
    with pytest.raises(DeployError, match=f"Pass the py{python} package"):
        check_package_fits("w1", info, other, requirements_of(other))
    (warning,) = distribution_warnings({"w1": info, "w2": parse_machine_info("distribution=debian")})
    assert warning == "Ubuntu is installed on w1. pyswarm is untested on Ubuntu."
