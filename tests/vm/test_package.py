"""The Debian package and the tarball under systemd, in one boot. Each test goes on with the machine as the one before
left it: it begins as a node of 0.3.0, installed by that release's README."""

import runpy
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.installation.packages import (
    APT,
    VOLUMES,
    WAITS,
    BuiltPackages,
    built,
    files_of_ours,
    listening,
    processes,
    to_install,
    until_ready,
)
from lib.installation.released_packages import PYTHON, SYSTEM_PYTHON_RELEASES, released_packages
from lib.labs import release
from lib.runtime.own_node import IMAGE
from lib.vm import vm_image
from lib.vm.machine import Machine
from lib.vm.uml_workarounds import install_uml_workarounds
from lib.vm.vm_node import TREE, until

pytestmark = pytest.mark.vm

RELEASE = "f4c4e27c"
CONFIG, SETTINGS = "/etc/pyswarm/config.toml", 'labels = ["disk=ssd"]\n'


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> BuiltPackages:
    return built(tmp_path_factory.mktemp("dist"))


@pytest.fixture(scope="module")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The release after `make build`, with this environment's libraries."""
    clone = tmp_path_factory.mktemp("release")
    original = release.built(RELEASE)
    shutil.copytree(original.parent, clone, symlinks=True, dirs_exist_ok=True)
    importable = clone / original.name
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", clone / ".venv"], check=True)
    (site,) = clone.glob(".venv/lib/*/site-packages")
    (site / "release.pth").write_text(f"{importable}\n{sysconfig.get_path('purelib')}\n")
    for name, entry in tomllib.loads((clone / "pyproject.toml").read_text())["project"]["scripts"].items():
        command = clone / ".venv/bin" / name
        command.write_text(f"#!{clone}/.venv/bin/python\nfrom {entry.partition(':')[0]} import main\nmain()\n")
        command.chmod(0o755)
    return clone


@pytest.fixture(scope="module")
def node(packages: BuiltPackages, clone: Path) -> Iterator[Machine]:
    with tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as folder:
        machine = Machine(vm_image.debian(), Path(folder))
        try:
            machine.switch_on()
            for shown in {packages.folder, clone, TREE, Path(sys.base_prefix).resolve()} - {Path("/usr")}:
                machine.show(shown)
            install_uml_workarounds(machine, packages.folder)
            yield machine
        finally:
            machine.cut_power()


def install_deb(node: Machine, packages: BuiltPackages) -> None:
    node.check("apt-get", "install", "-y", "--reinstall", str(packages.deb))


def a_cluster_with_a_task(node: Machine, packages: BuiltPackages) -> list[str]:
    node.check("pyswarm", "init", "--advertise-addr", vm_image.ADDRESS)
    node.check("pyswarm", "image", "load", "-i", str(packages.image))
    node.check("pyswarm", "service", "create", "--name", "s", "--mount", "src=data,dst=/data", IMAGE, *WAITS)
    return until("the task's processes", lambda: found if len(found := processes(node, "100000")) == 2 else None)


def is_gone(node: Machine) -> bool:
    units = node.check("systemctl", "list-units", "--all", "--no-legend", "pyswarm*")
    assert (units, processes(node, "100000"), processes(node, "/opt/pyswarm"), listening(node)) == ("", [], [], [])
    return not node.shell("ls -d /opt/pyswarm /run/pyswarm /run/docker.sock 2> /dev/null || true")


def test_the_package_takes_over_a_released_node_while_its_containers_run(
    node: Machine, packages: BuiltPackages, clone: Path
):
    node.shell(f"""
        mkdir /etc/pyswarm; printf '{SETTINGS}' > {CONFIG}
        ln -s {clone}/.venv/bin/pyswarm* /usr/local/bin/
        install -m 644 {clone}/deploy/systemd/*.service /etc/systemd/system/ && systemctl --quiet enable pyswarmd""")
    task = a_cluster_with_a_task(node, packages)
    until_ready(node, runpy.run_path(str(clone / "proto/_version.py"))["BUILT"])
    install_deb(node, packages)
    until_ready(node, packages.version)
    assert processes(node, "100000") == task
    assert node.check("cat", CONFIG) == SETTINGS
    assert node.shell("command -v pyswarm; systemctl is-enabled pyswarmd") == "/usr/bin/pyswarm\nenabled\n"
    assert "/opt/pyswarm/bin/" in node.check("systemctl", "show", "-p", "ExecStop", "pyswarm-containers")


def test_an_upgrade_restarts_the_daemons_and_no_container(node: Machine, packages: BuiltPackages):
    task, worker = processes(node, "100000"), processes(node, "pyswarm.worker.main")
    node.check("systemctl", "disable", "pyswarmd")
    install_deb(node, packages)
    until("another worker", lambda: processes(node, "pyswarm.worker.main") not in ([], worker))
    until_ready(node, packages.version)
    assert processes(node, "100000") == task
    assert node.run("systemctl", "is-enabled", "pyswarmd").output == "disabled\n"


def test_a_removed_node_comes_back_as_it_was(node: Machine, packages: BuiltPackages):
    node.check("apt-get", "remove", "-y", "pyswarm")
    assert is_gone(node)
    install_deb(node, packages)
    until_ready(node, packages.version)
    until("the task", lambda: processes(node, "100000"))
    assert node.check("cat", CONFIG) == SETTINGS


def test_a_purge_leaves_the_volumes_and_nothing_else(node: Machine):
    node.check("apt-get", "purge", "-y", "pyswarm")
    assert is_gone(node)
    assert node.check("cat", f"{VOLUMES}/data/_data/file") == "kept\n"
    assert files_of_ours(node) == ["/var/lib/pyswarm"]


def test_the_tarball_starts_a_node_with_no_open_port_and_uninstalls_cleanly(node: Machine, packages: BuiltPackages):
    node.shell(f"rm -r /var/lib/pyswarm; tar -xf {packages.tarball}; pyswarm/install")
    assert node.shell("systemctl is-enabled pyswarmd; systemctl is-active pyswarmd") == "enabled\nactive\n"
    until("an answer of the worker", lambda: node.run("pyswarm", "network", "ls").status == 0)
    assert listening(node) == []
    node.check("/opt/pyswarm/uninstall", "--purge")
    assert is_gone(node)
    assert files_of_ours(node) == []


@pytest.mark.skipif(not PYTHON.exists(), reason=f"the release is built with Debian 12's {PYTHON}")
def test_a_package_for_debians_python_is_upgraded_and_that_python_removed(node: Machine, packages: BuiltPackages):
    node.shell(to_install(packages.add(BuiltPackages(released_packages(SYSTEM_PYTHON_RELEASES[-1])).deb)))
    task = a_cluster_with_a_task(node, packages)
    install_deb(node, packages)
    node.shell(f"{APT} purge python3.11-minimal libpython3.11-minimal")
    until_ready(node, packages.version)
    assert processes(node, "100000") == task
    assert node.check("pyswarm", "service", "exec", "s.1", "cat", "/data/file") == "kept\n"
