"""What the installers report about a machine, and when they stop."""

import errno
from pathlib import Path

import pytest
from msgspec.structs import replace

from pyswarm.agent_runtime.container import user_namespaces
from pyswarm.cli.doctor.facts import Machine
from pyswarm.cli.doctor.machine_findings import FEATURES
from pyswarm.deploy.package import preflight
from pyswarm.deploy.package.preflight import Trials, findings_of
from pyswarm.worker.network.node.kernel_probe import MissingSupport

MACHINE = Machine(
    is_root=True,
    hostname="one",
    kernel="5.14.0-503.el9.x86_64",
    features=dict.fromkeys(FEATURES, True),
    libraries=None,
    controllers=frozenset({"memory", "cpu", "pids"}),
    disks=(),
    dns_servers=(),
    addresses=(),
    programs=frozenset(),
    tcp_ports=frozenset(),
    udp_ports=frozenset(),
    default_drop_chains=(),
)
PASSED = Trials(has_mount_api=True, network=MissingSupport("", "", ""), user_namespace_obstacle="")


def test_wsl2_is_told_what_its_kernel_lacks_and_how_it_gets_another():
    wsl2 = replace(with_features(bridge_filter=False), kernel="5.15.167.4-microsoft-standard-WSL2")
    (finding,) = (finding for finding in findings_of(wsl2, None) if "NF_TABLES_BRIDGE" in finding.message)
    assert ".wslconfig" in finding.remedy


def with_features(**features: bool) -> Machine:
    return replace(MACHINE, features={**MACHINE.features, **features})


def test_an_old_kernel_with_backports_has_no_findings():
    assert list(findings_of(MACHINE, PASSED)) == []


@pytest.mark.parametrize(
    ("machine", "trials", "level", "text"),
    [
        (with_features(overlay=False), PASSED, "error", "no container can start"),
        (with_features(btrfs=False), PASSED, "note", "cluster volumes"),
        (with_features(drbd=False), PASSED, "note", "linux-modules-extra"),
        (with_features(egress=True), None, "note", "not running as root"),
        (replace(MACHINE, enforces_selinux=True), PASSED, "note", "SELinux"),
        (replace(MACHINE, controllers=frozenset()), PASSED, "warning", "cgroup"),
        (replace(MACHINE, libraries=frozenset({"libseccomp.so.2"})), PASSED, "warning", "`dnf install nftables`"),
        (MACHINE, PASSED._replace(network=MissingSupport("x", "x", "x")), "warning", "overlay networks"),
        (MACHINE, PASSED._replace(network=MissingSupport("", "x", "")), "warning", "only its own tasks"),
        (MACHINE, PASSED._replace(network=MissingSupport("", "", "x")), "note", "cannot encrypt"),
        (MACHINE, PASSED._replace(user_namespace_obstacle="x"), "note", "user namespaces"),
    ],
)
def test_each_limit_is_reported_once(machine: Machine, trials: Trials | None, level: str, text: str):
    (finding,) = findings_of(machine, trials)
    assert finding.level == level
    assert text in finding.message + finding.remedy


@pytest.mark.kernel
@pytest.mark.long
def test_this_machine_passes_unless_a_system_call_is_missing(monkeypatch, capsys):
    def refuse(*_arguments: object, **_options: object) -> None:
        raise OSError(errno.ENOSYS, "Function not implemented")

    assert preflight.main() == 0
    monkeypatch.setattr(preflight.mounts, "change", refuse)
    assert preflight.main() == 1
    assert "error: no container can start" in capsys.readouterr().out


@pytest.mark.kernel
def test_user_namespaces_are_tried_on_a_kernel_with_an_old_version(monkeypatch, tmp_path: Path):
    def refuse(*_arguments: object) -> None:
        raise OSError(errno.EINVAL, "Invalid argument")

    if obstacle := user_namespaces.UserNamespaceSupport(tmp_path).obstacle:
        pytest.skip(f"no user namespaces here: {obstacle}")
    monkeypatch.setattr(user_namespaces, "kernel_version", lambda: (5, 14))
    assert user_namespaces.UserNamespaceSupport(tmp_path).obstacle == ""
    assert list(tmp_path.iterdir()) == []

    monkeypatch.setattr(user_namespaces.syscalls, "mount", refuse)
    assert user_namespaces.UserNamespaceSupport(tmp_path).obstacle == "its kernel is too old"
