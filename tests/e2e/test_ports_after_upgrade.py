"""An upgrade leaves a database's port as it was, and closing it afterwards restarts nothing."""

import json
from pathlib import Path

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs import release
from lib.labs.cluster import Cluster
from lib.labs.outside_clients import EVERYONE, INSIDERS, admitted, outside_clients
from lib.labs.startup import formed_lab
from lib.runtime.own_node import busybox_image

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]

SERVER = ["sh", "-c", "mkdir -p /www; echo rows > /www/index.html; exec httpd -f -p 5432 -h /www"]


def test_a_port_closes_at_its_next_deploy_and_an_older_agent_never_opens_one(tmp_path: Path) -> None:
    new, old = release.importable(release.REPOSITORY, tmp_path / "new"), release.built(release.LAST_RELEASE)
    with formed_lab(managers=1, workers=1, version=old) as lab, outside_clients(lab):
        cluster, manager = Cluster(lab), lab.host("m1")
        image = push_to_lab(lab, busybox_image(), "busybox:1")

        def deploy(version: Path, stack: str, port: int, node: str) -> str:
            placement = {"constraints": [f"node.hostname=={node}"]}
            service = {"image": image, "command": SERVER, "ports": [f"{port}:5432"], "deploy": {"placement": placement}}
            (file := tmp_path / f"{stack}.json").write_text(json.dumps({"services": {"db": service}}))
            return manager.run(*release.command_line(version), "stack", "deploy", "-c", str(file), stack).stderr

        def await_clients(port: int, **expected: set[str]) -> None:
            def holds() -> bool:
                return {name: admitted(lab, name, port) for name in expected} == expected

            cluster.until(holds, f"the clients {expected} of port {port}")

        deploy(old, "shop", 8032, "w1")
        await_clients(8032, m1=EVERYONE, w1=EVERYONE)
        tasks = cluster.pyswarm("service", "ps", "-q", "shop_db")

        release.upgrade(new, cluster, "m1")
        cluster.until(lambda: "w1, which is not upgraded" in cluster.pyswarm("alerts"), "the alert")
        deploy(new, "shop", 8032, "w1")
        await_clients(8032, m1=EVERYONE, w1=EVERYONE)
        assert "private addresses" in deploy(new, "blog", 8033, "m1")
        await_clients(8033, m1=INSIDERS, w1=set())
        manager.run(*release.command_line(old), "service", "update", "--detach", "--label-add", "a=b", "blog_db")
        assert "private:8033" in manager.run(*release.command_line(old), "service", "ls").stdout

        release.upgrade(new, cluster, "w1")
        await_clients(8033, m1=INSIDERS, w1=INSIDERS)
        await_clients(8032, m1=EVERYONE, w1=EVERYONE)
        assert "--label-add com.pyswarm.ports.private=5432/tcp shop_db" in cluster.pyswarm("alerts")
        plan = cluster.pyswarm("stack", "plan", "-c", str(tmp_path / "shop.json"), "shop")
        assert "port 8032/tcp is open to private addresses" in plan

        deploy(new, "shop", 8032, "w1")
        await_clients(8032, m1=INSIDERS, w1=INSIDERS)
        assert cluster.pyswarm("service", "ps", "-q", "shop_db") == tasks
        cluster.until(lambda: "PyswarmDefaultsPending" not in cluster.pyswarm("alerts"), "the end of the alert")
