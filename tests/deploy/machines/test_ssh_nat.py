"""`pyswarm deploy up ssh` to machines behind 1:1 NAT, at two sites with the same private range."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.cloud.ssh_machines import SshMachines, ssh_machines, thin_tarball
from lib.labs.site_router import Instance

from pyswarm.worker.network.node.kernel_probe import missing_support

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.timeout(600)]

A = Instance("a", "10.0.1.10", "192.88.99.11", is_overloaded=False)
B = Instance("b", "10.0.2.10", "192.88.99.12", is_overloaded=False)
C = Instance("c", "10.0.1.10", "192.88.99.13", is_overloaded=False)


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SshMachines]:
    with ssh_machines(tmp_path_factory.mktemp("ssh"), ["a", "b", "c"], sites=[[A, B], [C]]) as made:
        yield made


@pytest.fixture(scope="module")
def up(machines: SshMachines, tmp_path_factory: pytest.TempPathFactory) -> tuple[str | Path, ...]:
    return "up", "ssh", "--ssh-config", machines.config, "--package", thin_tarball(tmp_path_factory.mktemp("dist"))


@pytest.mark.parametrize(
    ("workers", "addresses"), [("b", [A.private, B.private]), ("bc", [A.public, B.public, C.public])]
)
def test_one_site_uses_private_addresses_and_two_sites_public_ones(
    machines: SshMachines, up: tuple[str | Path, ...], workers: str, addresses: list[str]
):
    output = machines.deploy(*up, "--dry-run", "--manager=a", *(f"--worker={name}" for name in workers))
    assert re.findall(r"make it a \w+ at (\S+)", output) == addresses
    assert "Warning" not in output


def test_a_machine_that_is_listed_twice_is_refused(machines: SshMachines, up: tuple[str | Path, ...]):
    assert "are the same machine" in machines.deploy(*up, "--dry-run", "--manager=a", f"--worker={A.public}", status=1)


@pytest.mark.thorough
@pytest.mark.e2e
def test_clones_at_two_sites_form_a_cluster_and_keep_their_nodes_under_new_destinations(
    machines: SshMachines, up: tuple[str | Path, ...]
):
    for name in "ac":
        machines[name].shell("hostname debian; echo '127.0.1.1 debian' >> /etc/hosts")
    if missing_support().wireguard:
        assert "would cross public addresses unencrypted" in machines.deploy(*up, "--manager=a", "--worker=c", status=1)
        machines["a"].check("pyswarm", "update", "--data-path-encryption=false")
    print(machines.deploy(*up, "--manager=a", "--worker=c"))
    node_ids = machines["a"].check("pyswarm", "node", "ls", "--quiet")
    output = machines.deploy(*up, f"--manager={A.public}", f"--worker={C.public}")
    assert f"{C.public}: ready" in output
    assert "removed" not in output
    assert machines["a"].check("pyswarm", "node", "ls", "--quiet") == node_ids
