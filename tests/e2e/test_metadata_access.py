"""A task's access to the metadata service follows the upgrade, the next deploy and the label, without a restart.

The test only reads the node's rules, and sends nothing to a metadata address.
"""

import json
import re
from pathlib import Path

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs import release
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.runtime.own_node import busybox_image

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]

LABEL = "com.pyswarm.metadata-access"


def test_an_existing_service_keeps_its_access_until_its_next_deploy(tmp_path: Path) -> None:
    new, old = release.importable(release.REPOSITORY, tmp_path / "new"), release.built(release.LAST_RELEASE)
    with formed_lab(managers=1, workers=1, version=old) as lab:
        cluster, file = Cluster(lab), tmp_path / "stack.json"
        image, placement = push_to_lab(lab, busybox_image(), "busybox:1"), {"constraints": ["node.hostname==w1"]}
        service = {"image": image, "command": ["httpd", "-f"], "deploy": {"placement": placement}}
        file.write_text(json.dumps({"services": {"web": service}}))

        def deploy(version: Path, stack: str) -> None:
            lab.host("m1").run(*release.command_line(version), "stack", "deploy", "-c", str(file), stack)

        def listed(kind: str, name: str) -> str:
            return lab.host("w1").run("nft", "list", kind, "inet", "pyswarm_firewall", name).stdout

        def clients() -> list[str]:
            return re.findall(r"\d+\.\d+\.\d+\.\d+", listed("set", "metadata_clients_ip"))

        deploy(old, "shop")
        tasks = cluster.pyswarm("service", "ps", "-q", "shop_web")
        release.upgrade(new, cluster, "w1")
        cluster.until(lambda: "to_metadata" in listed("chain", "forward"), "the new worker's rules")
        assert re.search(r"169\.254\.169\.254.* jump to_metadata", listed("chain", "forward"))
        (address,) = clients()

        release.upgrade(new, cluster, "m1")
        cluster.until(lambda: f"--label-add {LABEL}=false shop_web" in cluster.pyswarm("alerts"), "the alert")
        assert f" {address}/" in cluster.pyswarm("service", "exec", "shop_web", "ip", "address")
        deploy(new, "blog")
        assert clients() == [address]

        assert "metadata service" in cluster.pyswarm("stack", "plan", "-c", str(file), "shop")
        deploy(new, "shop")
        cluster.until(lambda: clients() == [], "the task to lose its access")
        cluster.until(lambda: "PyswarmDefaultsPending" not in cluster.pyswarm("alerts"), "the end of the alert")

        cluster.pyswarm("service", "update", "--detach", "--label-add", f"{LABEL}=true", "shop_web")
        cluster.until(lambda: clients() == [address], "the task to get access")
        assert cluster.pyswarm("service", "ps", "-q", "shop_web") == tasks
