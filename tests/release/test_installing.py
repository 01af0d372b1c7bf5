"""A release is complete, and its install script and apt repository work on newly installed Debians."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.installation.fresh_machine import PYTHON_OF, FreshMachine, System, fresh_machine
from lib.installation.packages import files_of_ours, listening, processes
from lib.installation.releases import URL, Releases, served, signing_key
from lib.runtime.own_node import IMAGE, busybox_image
from lib.source_checks.source import ROOT
from lib.vm.vm_node import records, until

from pyswarm.deploy.lab import images

pytestmark = [pytest.mark.platform, pytest.mark.kernel, pytest.mark.timeout(3600)]  # the first test builds the releases

INSTALL = f"curl -fsSL {URL}/install.sh | sh"
APT = "DEBIAN_FRONTEND=noninteractive apt-get --yes --quiet=2"
APT_SECONDS = 900.0
SOURCES = "/etc/apt/sources.list.d/pyswarm.sources"


@contextmanager
def machine_with_curl(system: System, at: Path) -> Iterator[FreshMachine]:
    with fresh_machine(system, at=at) as machine:
        machine.shell(f"{APT} update; {APT} install --no-install-recommends curl", seconds=APT_SECONDS)
        yield machine


@pytest.fixture(scope="module")
def empty_machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FreshMachine]:
    """Shared by the tests in which nothing may be installed."""
    with machine_with_curl(System("trixie"), tmp_path_factory.mktemp("machine")) as machine:
        yield machine


def refusal(machine: FreshMachine, script: str = INSTALL) -> str:
    """Return the errors of a script that must fail and install nothing."""
    before = files_of_ours(machine), machine.check("dpkg-query", "--show")
    result = machine.run("sh", "-c", script, seconds=APT_SECONDS)
    assert result.status != 0
    assert (files_of_ours(machine), machine.check("dpkg-query", "--show")) == before
    return result.errors


def test_every_file_has_a_plain_version_and_a_signed_checksum(releases: Releases, tmp_path: Path):
    folder, version = releases.later, releases.later.name
    subprocess.run(
        ["gpg", "--homedir", tmp_path, "-o", tmp_path / "key", "--dearmor", folder / "signing-key.asc"], check=True
    )
    subprocess.run(["gpgv", "--keyring", tmp_path / "key", "SHA256SUMS.asc", "SHA256SUMS"], cwd=folder, check=True)
    output = subprocess.check_output(["sha256sum", "--check", "SHA256SUMS"], cwd=folder, text=True)
    checked = {line.removesuffix(": OK") for line in output.splitlines()}
    assert {file.name for file in folder.iterdir()} - checked == {"SHA256SUMS", "SHA256SUMS.asc", "dists"}
    assert f"pyswarm_cluster-{version}-py3-none-any.whl" in checked
    for python in ("3.11", "3.13"):
        assert list(folder.glob(f"pyswarm_{version}-py{python}_*.deb"))
        assert list(folder.glob(f"pyswarm-{version}-py{python}-*.tar.gz"))


def test_the_list_of_libraries_has_versions_and_licences(releases: Releases):
    libraries = (releases.later / "LIBRARIES.md").read_text()
    assert "| pysyncobj | 0.3.17 | MIT | PyPI |" in libraries
    assert "| @xterm/xterm |" in libraries
    assert "pytest" not in libraries


@pytest.mark.parametrize(
    ("pattern", "step"),
    [
        ("dists/trixie/InRelease", "the index"),
        ("dists/trixie/main/*/Packages.gz", "the index"),
        ("*-py3.13_*.deb", "the packages"),
    ],
)
def test_a_tampered_download_is_refused(pattern: str, step: str, releases: Releases, empty_machine: FreshMachine):
    with served(releases.later, empty_machine) as folder:
        (file,) = folder.glob(pattern)
        content = bytearray(file.read_bytes())
        content[content.find(b"Label: p") + 7] ^= 1  # in the other files, a byte of the header
        file.write_bytes(content)
        assert f"failed to download or verify {step}" in refusal(empty_machine)


def test_a_repository_with_another_key_is_refused_and_the_earlier_sources_stay(
    releases: Releases, empty_machine: FreshMachine
):
    sources = empty_machine.root / SOURCES.lstrip("/")
    with served(releases.later, empty_machine) as folder, signing_key() as key:
        subprocess.run([ROOT / "release/sign.sh", folder], env={**os.environ, **key, "RELEASE_URL": URL}, check=True)
        (folder / "install.sh").write_bytes((releases.later / "install.sh").read_bytes())
        sources.write_text("# earlier\n")
        assert "failed to download or verify the index" in refusal(empty_machine)
    assert sources.read_text() == "# earlier\n"
    sources.unlink()


def _with_os_release(fields: str) -> str:
    restore = "trap 'mv /srv/os-release /etc/' EXIT"
    return f"set -e; mv /etc/os-release /srv/; {restore}; printf '{fields}' > /etc/os-release; {INSTALL}"


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (f"setpriv --reuid=nobody sh -c '{INSTALL}'", f"needs root. Run: curl -fsSL {URL}/install.sh | sudo sh"),
        (f"curl -fsSL {URL}/install.sh | head -c -3 | sh", "end of file unexpected"),
        (_with_os_release('ID=ubuntu\nPRETTY_NAME="Ubuntu 24.04"'), "no package for Ubuntu 24.04. Each package is"),
        (_with_os_release("ID=debian\nVERSION_CODENAME=bullseye"), "only for Debian 12 and 13"),
        (
            f"printf 'echo riscv64' > /srv/dpkg; chmod +x /srv/dpkg; PATH=/srv:$PATH; {INSTALL}",
            "no package for riscv64",
        ),
    ],
    ids=["not root", "truncated", "ubuntu", "debian 11", "architecture"],
)
def test_the_script_says_why_it_cannot_install(
    script: str, message: str, releases: Releases, empty_machine: FreshMachine
):
    with served(releases.later, empty_machine):
        assert message in refusal(empty_machine, script)


@pytest.mark.parametrize("system", [System("trixie", True), System("bookworm", True)], ids=str)
def test_a_node_is_installed_upgraded_under_a_running_container_and_purged(
    system: System, releases: Releases, tmp_path: Path
):
    def node_versions() -> list[str]:
        return [node["EngineVersion"] for node in records(machine, "node", "ls") if node["Status"] == "Ready"]

    def loop_devices() -> str:
        return machine.shell(f"grep -s {container} /sys/block/loop*/loop/backing_file || true")

    with machine_with_curl(system, tmp_path) as machine:
        with served(releases.earlier, machine):
            assert "pyswarm init" in machine.shell(INSTALL, seconds=APT_SECONDS)
        installed = machine.check("dpkg-query", "--show", "pyswarm")
        assert installed == f"pyswarm\t{releases.earlier.name}-py{PYTHON_OF[system.suite]}\n"
        assert listening(machine) == []
        machine.check("pyswarm", "init")
        images.write_layout(busybox_image(), machine.root / "srv/image.tar", IMAGE)
        machine.check("pyswarm", "image", "load", "--input", "/srv/image.tar")
        # The limit needs e2fsprogs, which a new Debian 13 gets only through the package.
        run = ("pyswarm", "run", "--detach", "--init", "--storage-opt", "size=64m", IMAGE, "sleep", "100000")
        container = machine.check(*run).strip()
        running, worker = processes(machine, "100000"), processes(machine, "pyswarm.worker.main")
        assert loop_devices()

        with served(releases.later, machine):
            assert "pyswarm init" not in machine.shell(INSTALL, seconds=APT_SECONDS)
            assert machine.check("dpkg-query", "--show", "pyswarm") == installed
            assert processes(machine, "pyswarm.worker.main") == worker
            machine.shell(f"{APT} update --error-on=any; {APT} upgrade", seconds=APT_SECONDS)
        until("the later version", lambda: node_versions() == [releases.later.name])
        assert processes(machine, "100000") == running != []
        assert machine.check("pyswarm", "exec", container, "echo", "alive") == "alive\n"

        machine.shell(f"{APT} purge pyswarm", seconds=APT_SECONDS)
        assert processes(machine, "100000") == []
        assert "pyswarm" not in machine.check("findmnt", "--raw", "--output", "TARGET")
        until("the loop device is detached", lambda: not loop_devices())
        assert files_of_ours(machine) == [SOURCES]
