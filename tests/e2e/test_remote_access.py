"""A laptop and a CI job manage the cluster with keys of their own, directly and through real OpenSSH."""

import re
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.labs.laptop import Laptop, sshd_on

from pyswarm.deploy.lab.topology import REGISTRY

pytestmark = pytest.mark.journey("users")


def test_a_laptop_and_a_ci_job_deploy_until_their_keys_are_revoked(cluster: Cluster, tmp_path: Path) -> None:
    laptop, job = Laptop(cluster.lab, tmp_path / "laptop"), Laptop(cluster.lab, tmp_path / "job")
    stack_file = tmp_path / "shop.yaml"
    stack_file.write_text(f"services: {{web: {{image: '{cluster.web_image('1')}', stop_grace_period: 0s}}}}\n")

    with sshd_on(cluster.lab, "m1", laptop):
        laptop.ok("context", "create", "admin", "--user", "ann", "ssh://root@m1")
        invited = laptop.ok("user", "create", "bob", "--role", "viewer")
        credentials = laptop.ok("user", "create", "ci", "--role", "operator", "--stack", "shop", "--credentials")
    assert "ssh failed: ssh: connect to host" in laptop.fails("node", "ls")

    deployed = job.run("pyswarm", "stack", "deploy", "-c", str(stack_file), "shop", PYSWARM_CREDENTIALS=credentials)
    assert (deployed.returncode, deployed.stderr) == (0, "Using the cluster in PYSWARM_CREDENTIALS\n"), deployed
    assert not [file for file in job.home.rglob("*.json") if "PRIVATE KEY" in file.read_text()]

    # Bob is given only the address of a follower, which is then cut off.
    follower = cluster.lab.host(next(name for name in cluster.managers() if name != cluster.leader()))
    invitation = re.findall(r"SWMINV-\S+", invited)[0]
    laptop.ok("context", "create", "prod", "--invitation", "-", follower.address, input=invitation)
    follower.partition()
    image = "{{.Spec.TaskTemplate.ContainerSpec.Image}}"
    pinned = laptop.ok("--context", "prod", "service", "inspect", "-f", image, "shop_web")
    follower.heal()
    assert pinned.startswith(f"{REGISTRY}/web:1@sha256:")

    cluster.pyswarm("stack", "rm", "shop")
    cluster.pyswarm("user", "rm", "ann", "bob", "ci")
    assert "removed" in job.fails("service", "ls", PYSWARM_CREDENTIALS=credentials)
