"""`pyswarm deploy` through a real sshd, in short: tests/cloud/test_over_ssh.py goes all the way with real packages."""

import gzip
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.cloud.ssh_machines import CONFIG, SshMachines, ssh_machines, thin_tarball
from lib.fakes.packages import tar_bytes
from lib.installation.packages import files_of_ours, processes
from lib.vm.vm_node import until

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SshMachines]:
    with ssh_machines(tmp_path_factory.mktemp("ssh"), ["a", "b"]) as made:
        yield made


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return thin_tarball(tmp_path_factory.mktemp("dist"))


def test_all_problems_with_the_machines_are_reported_at_once_and_nothing_is_touched(
    machines: SshMachines, tmp_path: Path
):
    other = tmp_path / "pyswarm-1-linux-aarch64.tar.gz"
    other.write_bytes(gzip.compress(tar_bytes({"pyswarm/lib/python3.99/site-packages/a.py": b""})))
    before = files_of_ours(machines["a"])
    wrong = {
        "a": "the package is for arm64, and a is x86_64",
        "guest1@b": "cannot become root on guest1@b",
        "nobody1@b": "must work without a password",
        f"ssh://{machines.address('b')}:23": "Connection refused\n  Check the address",
        "10.77.3.9": "Log in once with",
    }
    machines["b"].check("ip", "address", "add", "10.77.3.9/16", "dev", "eth0")
    first, *others = wrong
    flags = ["--manager", first, *(word for each in others for word in ("--worker", each))]
    output = machines.deploy("up", "ssh", "--ssh-config", machines.config, "--package", other, *flags, status=1)
    assert [text for text in wrong.values() if text not in output] == []
    assert files_of_ours(machines["a"]) == before
    assert not (machines.folder / "deployments/pyswarm").exists()


@pytest.mark.e2e
def test_up_forms_a_cluster_and_down_restores_the_machines(machines: SshMachines, package: Path):
    before = {name: (files_of_ours(machines[name]), machines[name].check("cat", CONFIG)) for name in "ab"}
    up = ("up", "ssh", "--ssh-config", machines.config, "--package", package)
    output = machines.deploy(*up, "--name", "shop", "--manager", "a", "--worker", "b")
    assert "shop is up" in output
    assert "b: ready" in output
    commands = machines["b"].check("cat", "/var/log/sudo.log")
    assert "pyswarm join" in commands
    assert "SWMTKN" not in commands + output

    assert "b belongs to another deployment, shop" in machines.deploy(*up, "--name", "x", "--manager", "b", status=1)

    assert "shop is gone" in machines.deploy("down", input="shop\n")
    for name in "ab":
        assert (files_of_ours(machines[name]), machines[name].check("cat", CONFIG)) == before[name]
    until("no process of ours", lambda: not any(processes(machines[name], "/opt/pyswarm") for name in "ab"))
    assert list((machines.folder / "deployments").iterdir()) == []
