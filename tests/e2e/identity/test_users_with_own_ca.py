"""Users of a cluster whose CA is an intermediate behind cfssl, through an outage of cfssl and a root rotation."""

import re
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.docker_api.docker_hosts import DEBIANS_CLIENT
from lib.labs.cluster import Cluster
from lib.labs.startup import new_lab
from lib.pki.cfssl import Cfssl
from lib.pki.imported_cas import make_ca

from pyswarm.common.pki.join_token import root_digest
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.topology import GATEWAY
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.exhaustive


@pytest.fixture
def lab() -> Iterator[Lab]:
    """m1, in no cluster yet, and w1, which stands for a laptop."""
    with new_lab(managers=1, workers=1) as lab:
        lab.host("m1").extra_config = '[docker-api]\nlisten = "0.0.0.0:2376"\n'
        lab.start_network()
        manager, _ = map(lab.boot, ("m1", "w1"))
        lab.wait_until(
            lambda: manager.run("pyswarm", "info", check=False).returncode == 0, "pyswarmd", timeout_seconds=60
        )
        yield lab


def test_users_get_certificates_from_cfssl_and_follow_a_rotation_away_from_it(lab: Lab, tmp_path: Path):
    cluster, manager, laptop = Cluster(lab), lab.host("m1"), lab.host("w1")
    ca = make_ca("Example Swarm CA", parent=make_ca("Example Root CA"))
    cfssl = Cfssl(tmp_path / "cfssl", ca=ca, address=GATEWAY, enter=lab.switch.command())
    alice = ("env", f"PYSWARM_CONFIG={lab.directory / 'alice'}", "pyswarm")

    def job(credentials: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command as on a new CI runner, which has no certificate from an earlier one."""
        variables = (f"PYSWARM_CREDENTIALS={credentials}", f"PYSWARM_CONFIG={tempfile.mkdtemp(dir=lab.directory)}")
        return laptop.run("env", *variables, "pyswarm", *arguments, check=False)

    with cfssl:
        cluster.pyswarm("init", *cfssl.flags, on="m1")
        server_files = NodePaths(manager.state).config_file.with_name("docker-api")
        cluster.pyswarm("docker-certificate", "--server", manager.address, str(server_files), on="m1")
        invited = cluster.pyswarm("user", "create", "alice", "--role", "viewer", on="m1")
        invitation = re.findall(r"SWMINV-\S+", invited)[0]
        laptop.run(*alice, "context", "create", "prod", "--invitation", invitation, manager.address)
        credentials = cluster.pyswarm("user", "create", "ci", "--role", "operator", "--credentials", on="m1").strip()
        assert job(credentials, "whoami").stdout.startswith("ci, operator")

    # Only issuing fails: a context has its certificate, and a CI job needs a new one.
    assert "m1" in laptop.run(*alice, "--context", "prod", "node", "ls").stdout
    exported = laptop.run(*alice, "context", "export", "--docker", str(lab.directory / "docker"), "prod").stdout
    assert "m1" in laptop.run("env", *exported.split()[1:], DEBIANS_CLIENT, "node", "ls").stdout
    assert f"{cfssl.url} is unreachable" in job(credentials, "whoami").stderr

    cluster.pyswarm("ca", "--rotate", on="m1")
    digest = root_digest(cluster.pyswarm("ca", on="m1"))
    assert "--root-digest" in job(credentials, "whoami").stderr
    updated = job(credentials, "context", "update", "--root-digest", digest).stdout.strip()
    assert job(updated, "whoami").stdout.startswith("ci, operator")
    laptop.run(*alice, "context", "update", "prod", "--root-digest", digest)
    assert laptop.run(*alice, "--context", "prod", "whoami").stdout.startswith("alice, viewer")
