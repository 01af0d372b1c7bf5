"""A node that runs through a real upgrade from Debian 12 to 13, and then loses its Python all the same."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from lib.installation.bare_machine import BareMachine, bare_machine, debian
from lib.installation.fresh_machine import System, fresh_machine
from lib.installation.packages import VOLUMES, WAITS, BuiltPackages, processes
from lib.runtime.own_node import IMAGE
from lib.source_checks.source import ROOT
from lib.vm.vm_image import ADDRESS
from lib.vm.vm_node import records, until

from pyswarm.deploy.package.locked import node_requirements

pytestmark = [pytest.mark.platform, pytest.mark.kernel]

OLD, NEW = "3.11", "3.13"
APT = "DEBIAN_FRONTEND=noninteractive apt-get -y -qq -o Dpkg::Use-Pty=0 -o Dpkg::Options::=--force-confold"
APT_SECONDS = 1200.0
REMEDIES = {
    "deb": f"install ./pyswarm_VERSION-py{NEW}_",
    "tarball": f"tar -xf pyswarm-VERSION-py{NEW}-",
    "venv": "VENV/bin/python -m pyswarm.deploy.package.link",
}


@dataclass(frozen=True)
class Node:
    machine: BareMachine
    kind: str
    packages: BuiltPackages

    def install(self, python: str) -> None:
        one, venv, wheels = self.packages.one, f"/srv/venv{python}", self.packages.folder / "wheels"
        if self.kind == "deb":
            self.machine.shell(f"dpkg --install {one(f'*-py{python}_*.deb')}")
        elif self.kind == "tarball":
            self.machine.shell(f"cd $(mktemp -d); tar -xf {one(f'*-py{python}-*.tar.gz')}; pyswarm/install")
        else:
            wheel = one(f"*-cp{python.replace('.', '')}-*.whl")
            download_wheels(python, wheels)
            self.machine.shell(f"""
                python3 -m venv --without-pip {venv}
                {venv}/bin/python $(echo {wheels}/pip-*)/pip install -q --no-compile --no-index -f {wheels} {wheel}
                {venv}/bin/python -m pyswarm.deploy.package.link""")

    def restart_daemons(self) -> None:
        python = f"/srv/venv{OLD}/bin/python" if self.kind == "venv" else "/opt/pyswarm/bin/python3"
        self.machine.shell(f"for step in stop start; do {python} -m pyswarm.deploy.package.node $step; done")

    def assert_works(self, python: str, containers: list[str]) -> None:
        def interpreters() -> list[str]:
            pids = processes(self.machine, "pyswarm.worker.main")
            return self.machine.run("readlink", *(f"/proc/{pid}/exe" for pid in pids)).output.split()

        until(f"a worker on Python {python}", lambda: interpreters() == [f"/usr/bin/python{python}"])
        until("a ready node", lambda: [each["Status"] for each in records(self.machine, "node", "ls")] == ["Ready"])
        assert self.machine.check("pyswarm", "run", "--rm", "-v", "data:/data", IMAGE, "cat", "/data/own") == "mine\n"
        assert processes(self.machine, "100000") == containers


def download_wheels(python: str, folder: Path) -> None:
    """The machine has no network, so its pip and the libraries come from here."""
    lock = folder.with_name("node.lock")
    lock.write_text(node_requirements(ROOT, ["pip"]))
    options = ("--quiet", "--no-deps", "--python-version", python, "--dest", folder, "--requirement", lock)
    pip = (sys.executable, "-m", "pip")
    subprocess.run([*pip, "download", *options], check=True)
    for sdist in folder.glob("*.tar.gz"):
        subprocess.run([*pip, "wheel", "--quiet", "--no-deps", "--wheel-dir", folder, sdist], check=True)


@pytest.fixture(params=list(REMEDIES))
def node(request: pytest.FixtureRequest, packages: BuiltPackages, tmp_path: Path) -> Iterator[Node]:
    if not all(list(packages.folder.glob(f"*-py{python}_*.deb")) for python in (OLD, NEW)):
        pytest.skip(f"name a Python {OLD} and a Python {NEW} in PYTHONS")
    with bare_machine(debian("bookworm"), at=tmp_path, shown=packages.folder) as machine:
        machine.shell(f"""
            mkdir /etc/pyswarm; echo 'cgroup-parent = "{machine.cgroup}"' > /etc/pyswarm/config.toml
            # As on a real machine, where other packages have brought them.
            apt-mark auto python{OLD} libnftables1 libseccomp2""")
        yield Node(machine, request.param, packages)


def upgrade_to_debian_13(machine: BareMachine) -> str:
    """Return the last lines that the administrator sees."""
    machine.shell("sed -i s/bookworm/trixie/g /etc/apt/sources.list")
    machine.download("sh", "-ec", f"{APT} update; {APT} --download-only full-upgrade", seconds=APT_SECONDS)
    output = machine.shell(f"{APT} full-upgrade 2>&1", seconds=APT_SECONDS)
    machine.shell(f"{APT} --purge autoremove", seconds=APT_SECONDS)
    assert machine.check("cat", "/etc/debian_version").startswith("13.")
    return "\n".join(output.splitlines()[-5:])


def remove_old_python(machine: BareMachine) -> None:
    machine.shell(f"dpkg --remove --force-depends {{,lib}}python{OLD}-minimal python{OLD} libpython{OLD}-stdlib")


def test_a_node_survives_the_upgrade_and_the_printed_remedy_repairs_a_lost_python(node: Node):
    machine, remedy = node.machine, REMEDIES[node.kind]
    node.install(OLD)
    machine.check("pyswarm", "init", "--advertise-addr", ADDRESS)
    machine.check("pyswarm", "image", "load", "-i", str(node.packages.image))
    machine.check("pyswarm", "service", "create", "--name", "s", "--mount", "src=data,dst=/data", IMAGE, *WAITS)
    containers = until("the task's processes", lambda: pids if len(pids := processes(machine, "100000")) == 2 else None)
    machine.shell(f"echo mine > {VOLUMES}/data/_data/own")

    last_lines = upgrade_to_debian_13(machine)
    assert f"keeps running on Python {OLD}" in last_lines
    assert remedy in last_lines
    node.restart_daemons()
    node.assert_works(OLD, containers)

    # Debian's release notes advise the second command, which selects every package that no mirror has.
    for selection in (f"python{OLD}", "'?obsolete'"):
        refused = machine.run("sh", "-c", f"{APT} purge {selection}")
        assert refused.status != 0
        assert "refusing to let apt remove" in refused.errors
        assert remedy in refused.errors
    node.assert_works(OLD, containers)

    remove_old_python(machine)
    for command in ("pyswarm node ls", "pyswarm --version", "pyswarm-oci list", "pyswarmd"):
        failed = machine.run("sh", "-c", command)
        assert failed.status == 78
        assert failed.errors.count(f"installed for Python {OLD}, which is gone") == 1
        assert remedy in failed.errors
        assert "apt-get" not in failed.errors, "apt installs no file while a dependency is broken"

    node.install(NEW)
    node.assert_works(NEW, containers)
    assert "pyswarm" not in machine.shell(f"{APT} --purge autoremove 2>&1; {APT} reinstall base-files 2>&1")
    machine.check("pyswarm", "service", "rm", "s")
    until("the task's end", lambda: not processes(machine, "100000"))

    if node.kind == "deb":
        assert "refusing" in machine.run("sh", "-c", f"{APT} purge '?obsolete'").errors
        machine.shell(f"{APT} remove pyswarm; test ! -e /etc/apt/apt.conf.d/50pyswarm")


def test_systemctl_status_explains_a_lost_python_and_the_unit_recovers(packages: BuiltPackages, tmp_path: Path):
    def status_has(words: str) -> bool:
        """Look at the journal's lines only: the status also quotes the unit's command."""
        lines = machine.run("systemctl", "status", "--full", "pyswarmd").output.splitlines()
        return any(words in line for line in lines if " pyswarmd[" in line)

    with fresh_machine(System("bookworm", has_systemd=True), at=tmp_path) as machine:
        shutil.copy(packages.one(f"*-py{OLD}-*.tar.gz"), machine.root / "srv")
        machine.shell(f"{APT} update; {APT} install python3 libnftables1", seconds=APT_SECONDS)
        machine.shell("cd /srv; tar -xf pyswarm-*.tar.gz; pyswarm/install; systemctl is-active pyswarmd")

        remove_old_python(machine)
        assert machine.run("systemctl", "restart", "pyswarmd").status != 0
        until("the cause", lambda: status_has(f"installed for Python {OLD}, which is gone"))
        until("the remedy", lambda: status_has(f"install python{OLD} again"))
        machine.shell(f"{APT} --fix-broken install", seconds=APT_SECONDS)
        until("a running unit", lambda: machine.run("systemctl", "is-active", "pyswarmd").status == 0)

        # What pip's own command does once /usr/bin/python3 is another version.
        machine.shell("printf '#!/usr/bin/python3\\nimport pyswarm\\n' > /opt/pyswarm/bin/pyswarmd")
        assert machine.run("systemctl", "restart", "pyswarmd").status != 0
        until("the likely cause", lambda: status_has("pyswarmd cannot run. If an upgrade of the distribution"))
