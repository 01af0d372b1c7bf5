"""Debian package and tarball on machines without systemd, pip, compiler and network."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.installation import fresh_machine
from lib.installation.bare_machine import BareMachine, bare_machine, debian
from lib.installation.packages import VOLUMES, WAITS, BuiltPackages, files_of_ours, listening, processes
from lib.runtime.own_node import IMAGE
from lib.vm.vm_image import ADDRESS
from lib.vm.vm_node import records, until

pytestmark = [pytest.mark.platform, pytest.mark.kernel]

PYTHON_OF = {**fresh_machine.PYTHON_OF, "copy": f"3.{sys.version_info.minor}"}
CONFIG = "/etc/pyswarm/config.toml"


@contextmanager
def a_machine(suite: str, packages: BuiltPackages, at: Path) -> Iterator[BareMachine]:
    if not list(packages.folder.glob(f"*-py{PYTHON_OF[suite]}_*.deb")):
        pytest.skip(f"{suite} has Python {PYTHON_OF[suite]}: name one in PYTHONS")
    with bare_machine(None if suite == "copy" else debian(suite), at=at, shown=packages.folder) as machine:
        yield machine


def to_install(kind: str, packages: BuiltPackages, python: str = "3.11") -> str:
    if kind == "deb":
        return f"dpkg -i {packages.one(f'*-py{python}_*.deb')}"
    return f"cd $(mktemp -d); tar -xf {packages.one(f'*-py{python}-*.tar.gz')}; pyswarm/install; rm -r $PWD"


TO_PURGE = {"deb": "dpkg --purge pyswarm", "tarball": "/opt/pyswarm/uninstall --purge"}


def test_the_checksums_cover_all_files(packages: BuiltPackages):
    checked = subprocess.run(["sha256sum", "-c", "SHA256SUMS"], cwd=packages.folder, capture_output=True, check=True)
    assert len(checked.stdout.splitlines()) == len(list(packages.folder.glob("pyswarm*"))) >= 4


@pytest.mark.parametrize(
    ("suite", "kind"),
    [("copy", "deb"), ("bookworm", "deb"), ("trixie", "deb"), ("bookworm", "tarball"), ("trixie", "tarball")],
)
def test_a_node_is_installed_upgraded_with_running_containers_and_purged(
    suite: str, kind: str, packages: BuiltPackages, tmp_path: Path
):
    with a_machine(suite, packages, tmp_path) as machine:
        install, network = to_install(kind, packages, PYTHON_OF[suite]), machine.network()
        before = {*files_of_ours(machine), "/var/lib/pyswarm"}
        settings = f'cgroup-parent = "{machine.cgroup}"\n'
        machine.shell(f"mkdir /etc/pyswarm; printf '{settings}' > {CONFIG}; {install}")
        assert listening(machine) == []
        machine.check("pyswarm", "init", "--advertise-addr", ADDRESS)
        machine.check("pyswarm", "image", "load", "-i", str(packages.image))
        machine.check("pyswarm", "service", "create", "--name", "s", "--mount", "src=data,dst=/data", IMAGE, *WAITS)
        machine.check("pyswarm", "run", "-d", "--init", "-p", "8080:80", IMAGE, "sleep", "100000")
        containers, worker = processes(machine, "100000"), processes(machine, "pyswarm.worker.main")
        assert machine.network() != network

        machine.shell(install)
        until("another worker", lambda: processes(machine, "pyswarm.worker.main") not in ([], worker))
        (node,) = until("the node", lambda: [n for n in records(machine, "node", "ls") if n["Status"] == "Ready"])
        assert node["EngineVersion"] == packages.version
        assert processes(machine, "100000") == containers != []
        assert machine.check("cat", CONFIG) == settings

        machine.shell("mkdir -p /var/lib/pyswarm/runtime/volume-copies/old/_data")
        machine.shell("touch /var/lib/pyswarm/runtime/pool.img")
        machine.shell("cd /var/lib/pyswarm/runtime; mkdir -p devices/db; touch devices/db/data.img devices/handler")
        purged = machine.run("sh", "-c", TO_PURGE[kind])
        assert purged.status == 0, purged.errors
        assert f"volumes stay in {VOLUMES}" in purged.errors
        assert "may " not in purged.errors
        assert machine.check("cat", f"{VOLUMES}/data/_data/file") == "kept\n"
        kept = machine.shell("cd /var/lib/pyswarm; echo * runtime/*")
        assert kept == "runtime runtime/devices runtime/pool.img runtime/volume-copies runtime/volumes\n"
        assert machine.shell("cd /var/lib/pyswarm/runtime/devices; echo * */*") == "db db/data.img\n"
        assert set(files_of_ours(machine)) == before
        assert (processes(machine, "100000"), processes(machine, "/opt/pyswarm")) == ([], [])
        assert machine.network() == network


@pytest.mark.parametrize("kind", ["deb", "tarball"])
def test_purging_leaves_nothing_and_deletes_nothing_through_a_mount(kind: str, packages: BuiltPackages, tmp_path: Path):
    with a_machine("bookworm", packages, tmp_path) as machine:
        machine.shell(f"""
            {to_install(kind, packages)}
            cd /; pyswarmd --validate
            mkdir -p /srv/data {VOLUMES} '/var/lib/pyswarm/runtime/containers/a b'; touch /srv/data/mine
            mount --bind /srv/data '/var/lib/pyswarm/runtime/containers/a b'
            {TO_PURGE[kind]}
            test -e /srv/data/mine""")
        assert files_of_ours(machine) == []


def test_a_refused_install_explains_why_and_changes_nothing(packages: BuiltPackages, tmp_path: Path):
    def refusal(script: str) -> str:
        ran = machine.run("bash", "-ec", script)
        assert ran.status != 0
        return ran.errors

    with a_machine("bookworm", packages, tmp_path) as machine:
        deb, tarball = to_install("deb", packages), to_install("tarball", packages)
        machine.shell("mv /usr/bin/python3.11 /srv")
        assert "for /usr/bin/python3.11, which is missing" in refusal(tarball)
        machine.shell("mv /srv/python3.11 /usr/bin; mv /usr/lib/*/libnftables.so.1* /srv")
        assert "apt-get install libnftables1" in refusal(tarball)
        assert files_of_ours(machine) == []
        machine.shell(f"mv /srv/libnftables* /usr/lib/*-linux-gnu/; {tarball}")
        assert "the tarball is installed" in refusal(deb)
        machine.shell(f"/opt/pyswarm/uninstall; {deb}")
        assert "the Debian package is installed" in refusal(tarball)
        assert packages.version in machine.check("pyswarm", "--version")
