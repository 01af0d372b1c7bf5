"""Each released package is upgraded in place while its containers run. Up to 0.5.0 they ran on Debian's Python."""

from pathlib import Path

import pytest
from lib.installation.bare_machine import BareMachine, bare_machine, debian
from lib.installation.packages import (
    APT,
    TO_PURGE,
    VOLUMES,
    WAITS,
    BuiltPackages,
    files_of_ours,
    processes,
    to_install,
    until_ready,
)
from lib.installation.released_packages import PYTHON, RELEASES, SYSTEM_PYTHON_RELEASES, released_packages
from lib.runtime.own_node import IMAGE
from lib.vm.vm_image import ADDRESS
from lib.vm.vm_node import until

pytestmark = [
    pytest.mark.platform,
    pytest.mark.kernel,
    pytest.mark.skipif(not PYTHON.exists(), reason=f"the releases are built with Debian 12's {PYTHON}"),
]

SAVED_FILE = f"{VOLUMES}/data/_data/saved"
PATTERNS = {"deb": "*.deb", "tarball": "pyswarm-*-*.tar.gz"}


@pytest.mark.parametrize("kind", PATTERNS)
@pytest.mark.parametrize("commit", RELEASES)
def test_a_released_node_is_upgraded_and_outlives_its_python(
    commit: str, kind: str, packages: BuiltPackages, tmp_path: Path
):
    released = packages.add(BuiltPackages(released_packages(commit)).one(PATTERNS[kind]))
    with bare_machine(debian("bookworm", "python3", "restic"), at=tmp_path, shown=packages.folder) as machine:
        machine.shell(f"""
            mkdir /etc/pyswarm; echo 'cgroup-parent = "{machine.cgroup}"' > /etc/pyswarm/config.toml
            {to_install(released)}
            apt-mark auto python3 restic libnftables1 libseccomp2""")
        containers = start_containers(machine, packages)
        is_backed_up = commit in (SYSTEM_PYTHON_RELEASES[-1], RELEASES[-1])  # with Debian's restic, or a bundled one
        if is_backed_up:
            back_up(machine)

        output = machine.shell(f"exec 2>&1; {to_install(packages.of_kind(kind))}")
        assert ("pyswarm: " in output, "warning" in output) == (False, False), output
        machine.shell(f"{APT} -o APT::AutoRemove::SuggestsImportant=false --purge autoremove")
        assert machine.shell("ls -d /usr/bin/{python3*,restic} /opt/pyswarm/lib/python3.11 || true") == ""
        until_ready(machine, packages.version)
        assert processes(machine, "100000") == containers

        # The spawner is still the release's, and runs on the deleted Python.
        assert machine.check("pyswarm", "exec", "box", "echo", "inside") == "inside\n"
        machine.check("pyswarm", "restart", "box")
        if not is_backed_up:
            back_up(machine)
        machine.shell(f"rm {SAVED_FILE}; pyswarm volume restore --yes data")
        assert machine.check("cat", SAVED_FILE) == "saved\n"
        until("a new task", lambda: len(set(processes(machine, "100000")) - set(containers)) == 4)

        machine.shell(TO_PURGE[kind])
        assert (files_of_ours(machine), processes(machine, "100000")) == (["/var/lib/pyswarm"], [])


def start_containers(machine: BareMachine, packages: BuiltPackages) -> list[str]:
    """Start a task and a standalone container, whose init is a file of the release. Return their pids."""
    machine.check("pyswarm", "init", "--advertise-addr", ADDRESS)
    machine.check("pyswarm", "image", "load", "-i", str(packages.image))
    machine.check("pyswarm", "service", "create", "--name", "s", "--mount", "src=data,dst=/data", IMAGE, *WAITS)
    machine.check("pyswarm", "run", "-d", "--name", "box", "--init", "-p", "8080:80", IMAGE, "sleep", "100000")
    return until("their processes", lambda: pids if len(pids := processes(machine, "100000")) == 4 else None)


def back_up(machine: BareMachine) -> None:
    machine.shell(f"""
        echo saved > {SAVED_FILE}
        mkdir /srv/backups
        pyswarm volume target create --key-file /srv/backup.key nearby /srv/backups
        pyswarm volume update --backup nearby data
        pyswarm volume backup data""")
