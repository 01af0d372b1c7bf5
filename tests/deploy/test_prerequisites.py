"""Installing packages for pyswarm removes none of the user's, and starts no services, now or after a boot."""

import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest
from lib.installation.machine_copy import on_copy
from lib.installation.stand_ins import DOCKER_CE, StandIn, build_script

from pyswarm.deploy.lab.images import UNPACKED, web_image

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


@pytest.mark.long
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


@pytest.mark.long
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


@pytest.mark.long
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


def with_packages(
    script: str, at: Path, *, installed: Sequence[StandIn], offered: Sequence[StandIn]
) -> subprocess.CompletedProcess[str]:
    """Run a script on a copy of this machine whose dpkg and apt know only these packages. None may get lost."""
    whole = f"""
        rm -rf /etc/apt/sources.list* /etc/apt/apt.conf.d/* /var/lib/apt/lists/* /var/lib/dpkg/triggers/* {UNPACKED}
        rm -rf {POLICY} /run/systemd /run/dbus
        : > /var/lib/dpkg/status
        {build_script("/srv/installed", *installed)}
        {build_script("/srv/offered", *offered)}
        echo 'deb [trusted=yes] file:/srv/offered ./' > /etc/apt/sources.list
        dpkg --install /srv/installed/*.deb > /dev/null
        {script}
        dpkg-query --show --showformat='${{Package}} ${{db:Status-Status}},'
        """
    done = on_copy(whole, at=at, shown=TREE)
    assert done.returncode == 0, done.stdout + done.stderr
    done.stdout, _, listing = done.stdout.rpartition("\n")
    states = dict(entry.split() for entry in listing.split(",")[:-1])
    assert set(states.values()) == {"installed"}, states
    assert states.keys() >= {package.name for package in installed}
    return done


POLICY = "/usr/sbin/policy-rc.d"
TOOL = StandIn("pyswarm-tool", programs=("/opt/tool",))


@pytest.mark.long
def test_docker_ce_a_saved_firewall_and_busybox_stay_and_serve_the_tests(tmp_path: Path):
    users = (*DOCKER_CE, *map(StandIn, ("iptables", "iptables-persistent", "busybox", "postgresql-15")))
    debians = (
        *map(StandIn, ("docker.io", "runc", "postgresql")),
        StandIn("docker-cli", programs=("/usr/bin/docker",)),
        StandIn("docker-buildx", programs=("/usr/libexec/docker/cli-plugins/docker-buildx",)),
        StandIn("ufw", ("Breaks: iptables-persistent",), ("/usr/sbin/ufw",)),
        StandIn("busybox-static", ("Conflicts: busybox", "Replaces: busybox"), ("/usr/bin/busybox",)),
        StandIn("podman", (f"Depends: runc, {TOOL.name}",)),
    )
    install = f"{INSTALL} {' '.join(package.name for package in debians)}"
    script = f"""
        {install}
        rm -r /srv/offered
        {install}
        {UNPACKED}/ufw/usr/sbin/ufw
        $({sys.executable} -c 'from pyswarm.deploy.lab.images import BUSYBOX; print(BUSYBOX)')
        {INSTALL} --list docker.io runc busybox-static | xargs
        """
    done = with_packages(script, tmp_path, installed=users, offered=(*debians, TOOL))
    assert done.stdout.splitlines() == [
        "To install, with their services turned off (2): podman pyswarm-tool",
        f"To unpack in {UNPACKED}, without installing: ufw busybox-static",
        "ufw",
        "busybox-static",
        "docker-ce containerd.io busybox busybox-static",
    ]


@pytest.mark.long
@pytest.mark.parametrize(
    ("rival", "message"),
    [
        pytest.param(StandIn("rival", ("Conflicts: mine",)), "rival would remove mine", id="declared"),
        pytest.param(
            StandIn("rival", programs=("/usr/bin/mine",)), "rival would overwrite bin/mine of mine", id="same file"
        ),
    ],
)
def test_a_conflict_is_refused_by_name_before_anything_is_installed(rival: StandIn, message: str, tmp_path: Path):
    script = f"{INSTALL} {TOOL.name} rival || echo status $?; test ! -e /opt/tool"
    mine = StandIn("mine", programs=("/usr/bin/mine",))
    done = with_packages(script, tmp_path, installed=[mine], offered=[TOOL, rival])
    assert done.stdout.endswith("status 1")
    assert message in done.stderr
    assert TOOL.name not in done.stderr


@pytest.mark.long
@pytest.mark.parametrize(("name", "is_used"), [("valkey-redis-compat", True), ("another-redis", False)])
def test_the_tutorials_redis_does_not_replace_the_users(name: str, is_used: bool, tmp_path: Path):
    users = StandIn(name, ("Conflicts: redis-server",))
    script = f"{INSTALL} --tutorial {TOOL.name}; /opt/tool"
    done = with_packages(script, tmp_path, installed=[users], offered=[TOOL, StandIn("redis-server")])
    assert ("Continuing without redis-server" in done.stderr) != is_used


@pytest.mark.long
def test_only_the_services_of_new_packages_are_turned_off_and_none_may_restart(tmp_path: Path):
    offered = (
        StandIn("listener", ("Depends: mine (>= 2)",), service="pyswarm-listener"),
        StandIn("mine", service="pyswarm-mine", version="2"),
    )
    script = f"""
        printf '#!/bin/sh\\necho restored' > {POLICY}; chmod +x {POLICY}
        echo 'DPkg::Post-Invoke {{"{POLICY}; echo $? $NEEDRESTART_SUSPEND > /srv/policy";}};' > /etc/apt/apt.conf
        SUDO_USER=ann {INSTALL} listener
        systemctl is-enabled pyswarm-listener pyswarm-mine
        cat /srv/policy; {POLICY}
        """
    done = with_packages(script, tmp_path, installed=[StandIn("mine")], offered=offered)
    upgrades, *states = done.stdout.splitlines()[1:]
    assert upgrades == "To upgrade, because those need it: mine"
    assert states == ["disabled", "enabled", "101 1", "restored"]
    assert "sudo systemctl enable --now pyswarm-listener" in done.stderr


@pytest.mark.long
@pytest.mark.parametrize("signal", ["INT", "HUP"])
def test_an_interruption_leaves_no_package_half_installed_and_no_service_enabled(signal: str, tmp_path: Path):
    script = f"""
        echo 'post-invoke=/bin/kill -{signal} -- -$GROUP || true' > /etc/dpkg/dpkg.cfg
        env --default-signal setsid --wait sh -c 'GROUP=$$ exec {INSTALL} listener' || echo interrupted
        systemctl is-enabled pyswarm-listener || true
        test ! -e {POLICY}
        """
    offered = [StandIn("listener", service="pyswarm-listener")]
    done = with_packages(script, tmp_path, installed=[StandIn("mine")], offered=offered)
    assert done.stdout.splitlines()[-2:] == ["interrupted", "disabled"]


@pytest.mark.long
def test_the_command_that_an_ordinary_user_is_advised_works_from_any_folder(tmp_path: Path):
    script = f"""
        install -D -t '/srv/a clone' {INSTALL.parent}/*.sh; cd '/srv/a clone'
        advice=$(setpriv --reuid=nobody ./{INSTALL.name} {TOOL.name} 2>&1 | sed -n 's/^  sudo //p')
        cd /; eval "$advice"
        test ! -e {POLICY}
        /opt/tool
        """
    done = with_packages(script, tmp_path, installed=[StandIn("mine")], offered=[TOOL])
    assert done.stdout.splitlines()[-1] == TOOL.name


@pytest.mark.long
def test_the_labs_image_runs_with_a_dynamically_linked_busybox(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("pyswarm.deploy.lab.images.BUSYBOX", Path("/bin/echo"))
    subprocess.run(["tar", "-xz", "-C", tmp_path], input=web_image("1").layer, check=True)
    assert subprocess.check_output(["chroot", tmp_path, "/bin/busybox", "runs"]) == b"runs\n"
