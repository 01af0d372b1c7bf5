"""A real node pulls through the mirror in its config.toml, runs what a service pulled, and refuses to remove it."""

import json

import pytest
from lib.runtime.own_node import own_node

from pyswarm.deploy.lab.topology import REGISTRY

pytestmark = [pytest.mark.kernel, pytest.mark.long]


def test_an_image_from_a_mirror_runs_as_a_service_and_by_its_tag(tmp_path_factory: pytest.TempPathFactory) -> None:
    with own_node(tmp_path_factory.mktemp("m"), with_registry=True) as node:
        node.pyswarm("image", "tag", "busybox", f"{REGISTRY}/library/app:1")
        node.pyswarm("image", "push", f"{REGISTRY}/library/app:1")
        node.pyswarm("image", "prune", "-af")
        node.cut_power()
        node.host.extra_config = f'registry-mirrors = ["http://{REGISTRY}"]\n'
        node.boot()
        with (node.host.state / "etc/hosts").open("a") as hosts:
            hosts.write("127.0.0.1 registry-1.docker.io\n")  # where nothing listens
        node.pyswarm("init", "--advertise-addr", node.host.address)

        node.pyswarm("service", "create", "-d", "--name", "web", "app:1", "sleep", "999")
        node.until(lambda: bool(node.pyswarm("ps", "-q")), "the task")
        (service,) = json.loads(node.pyswarm("service", "inspect", "web"))
        assert service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].startswith("app:1@sha256:")
        assert node.pyswarm("run", "--pull", "never", "--name", "own", "app:1", "echo", "ran") == "ran\n"

        refusal = node.host.run("pyswarm", "rmi", "app:1", check=False).stderr
        assert "is used by 2 containers on this node: own, web.1." in refusal
        assert "Run `pyswarm rm own` and `pyswarm service rm web` first" in refusal
