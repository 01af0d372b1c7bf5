"""Packages installed for pyswarm start no services, now or after a boot, and those of earlier releases are disabled."""

import hashlib
import re
import subprocess
from pathlib import Path

import pytest
from lib.installation.machine_copy import on_copy

pytestmark = pytest.mark.kernel

TREE = Path(__file__).parents[2]
INSTALL, TURN_OFF = TREE / "deploy/install-prerequisites.sh", TREE / "deploy/turn-off-services.sh"

UNIT = "docker-registry.service"
REGISTRY = f"""
rm -rf /var/log/apt/* /var/lib/pyswarm /var/lib/docker-registry/* /etc/systemd/system/{UNIT}*
systemctl --quiet enable {UNIT}
"""
BY_US = "apt-get install -y -qq --no-install-recommends busybox-static docker-registry strace user-mode-linux"


def bring(command: str) -> str:
    return f"printf 'Start-Date: x\\nCommandline: %s\\n' '{command}' | gzip > /var/log/apt/history.log.1.gz\n"


STATE = f"systemctl is-enabled {UNIT} || true\n"


@pytest.mark.parametrize(
    ("before", "state", "message"),
    [
        pytest.param(bring(BY_US), "disabled", "systemctl enable --now", id="ours and not used"),
        pytest.param(bring("apt-get install -y docker-registry"), "enabled", "", id="the administrator's"),
        pytest.param("", "enabled", "", id="unknown origin"),
        pytest.param(
            f"{bring(BY_US)} mkdir /var/lib/docker-registry/docker", "enabled", "It is in use", id="ours, with images"
        ),
        pytest.param(
            f"{bring(BY_US)} echo >> /etc/docker/registry/config.yml", "enabled", "It is in use", id="ours, configured"
        ),
        pytest.param(
            f"{bring(BY_US)} {TURN_OFF} 2>/dev/null; systemctl --quiet enable {UNIT}",
            "enabled",
            "",
            id="turned on again",
        ),
    ],
)
def test_a_registry_that_an_earlier_release_left_on_a_node_is_turned_off(
    before: str, state: str, message: str, tmp_path: Path
):
    done = on_copy(f"{REGISTRY}{before}\n{TURN_OFF}\n{STATE}", at=tmp_path, shown=TREE)
    assert (done.returncode, done.stdout.strip()) == (0, state), done.stderr
    assert message in done.stderr
    assert bool(done.stderr) == bool(message)


def test_without_systemd_a_stopped_service_is_disabled_for_both_init_systems(tmp_path: Path):
    script = f"""
        {REGISTRY}
        update-rc.d docker-registry defaults
        mv /usr/bin/systemctl /srv
        {TURN_OFF} {UNIT} docker.socket
        ls /etc/rc2.d | grep docker-registry
        mv /srv/systemctl /usr/bin
        {STATE}"""
    done = on_copy(script, at=tmp_path, shown=TREE)
    assert (done.returncode, done.stdout.split()) == (0, ["K01docker-registry", "disabled"]), done.stderr


OLD_PYTHON = """
rm /usr/bin/python3
printf '#!/bin/sh\\necho Python 3.9.2; [ $1 = --version ]' > /usr/bin/python3
chmod +x /usr/bin/python3
"""


@pytest.mark.parametrize(
    ("system", "cause"),
    [
        pytest.param("rm /usr/bin/apt-get", "this system has no apt", id="no apt"),
        pytest.param(OLD_PYTHON, "Python 3.9.2 is too old", id="old Python"),
        pytest.param(
            "rm -rf /etc/apt/sources.list* /var/lib/apt/lists/*", "sources lack pyswarm-unknown.", id="no such package"
        ),
    ],
)
def test_an_unsupported_system_gets_the_cause_and_what_to_install(system: str, cause: str, tmp_path: Path):
    install = f"{INSTALL} pyswarm-unknown"
    script = f"{system}\n{install} || echo status $?; PREREQUISITES=installed {install}"
    done = on_copy(script, at=tmp_path, shown=TREE)
    assert (done.returncode, done.stdout) == (0, "status 1\n"), done.stderr
    first, _, packages, remedy = done.stderr.splitlines()[-4:]
    assert cause in first
    assert "pyswarm-unknown" in packages
    assert "PREREQUISITES=installed" in remedy


def test_no_package_is_named_by_the_version_of_one_release():
    groups = ["--node", "--lab", "--tutorial", "--tests", "--long-tests", "--projects"]
    names = subprocess.check_output([INSTALL, "--list", *groups], text=True).split()
    assert "postgresql" in names
    assert [name for name in names if re.search(r"-\d+$|\d\.\d", name)] == []


@pytest.mark.long
def test_the_service_of_a_package_that_is_installed_does_not_start_at_the_next_boot(tmp_path: Path):
    repository, copy = tmp_path / "packages", tmp_path / "copy"
    copy.mkdir()
    make_package(repository, "pyswarm-listener")
    done = on_copy(
        f"""
        rm -rf /etc/apt/sources.list* /var/lib/apt/lists/* /usr/sbin/policy-rc.d
        echo 'deb [trusted=yes] file:{repository} ./' > /etc/apt/sources.list
        echo 'APT::Sandbox::User "root";' > /etc/apt/apt.conf.d/99-test
        {INSTALL} pyswarm-listener
        systemctl is-enabled pyswarm-listener || true
        test ! -e /usr/sbin/policy-rc.d
        """,
        at=copy,
        shown=TREE,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.split()[-1] == "disabled"
    assert "systemctl enable --now pyswarm-listener" in done.stderr


def make_package(folder: Path, name: str) -> None:
    """Make a repository with one package, whose service is to start at each boot, as Debian's packages have it."""
    tree = folder / name
    unit, control = tree / f"lib/systemd/system/{name}.service", tree / "DEBIAN"
    unit.parent.mkdir(parents=True)
    control.mkdir()
    unit.write_text("[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n")
    about = f"Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: tests <tests@localhost>\nDescription: x\n"
    (control / "control").write_text(about)
    (control / "postinst").write_text(f"#!/bin/sh\ndeb-systemd-helper enable {name}.service >/dev/null\n")
    (control / "postinst").chmod(0o755)
    file = folder / f"{name}.deb"
    subprocess.run(["dpkg-deb", "--build", "--root-owner-group", tree, file], check=True, capture_output=True)
    digest = hashlib.sha256(file.read_bytes()).hexdigest()
    (folder / "Packages").write_text(f"{about}Filename: ./{file.name}\nSize: {file.stat().st_size}\nSHA256: {digest}\n")
