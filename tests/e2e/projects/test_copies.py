"""A preview on a copy of a stack's data has that data, and reaches neither the stack nor anything else."""

import json

import pytest
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

WEB = {
    "image": BUSYBOX,
    "command": "httpd -f -h /site",
    "ports": ["8071:80"],
    "volumes": ["./site:/site", "data:/data"],
    "stop_grace_period": "0s",
    "deploy": {"update_config": {"monitor": "1s"}},
}


def shell(developer: Developer, stack: str, script: str) -> str:
    return developer.run("compose", "-p", stack, "exec", "-T", "web", "sh", "-c", script).stdout


@pytest.mark.journey("copies")
def test_a_preview_has_the_data_and_no_way_out(developer: Developer) -> None:
    shop, copy = developer.name, f"{developer.name}-copy"
    project = {"services": {"web": WEB}, "volumes": {"data": {}}}
    developer.write({"compose.yaml": json.dumps(project), "site/index.html": "one"})
    developer.ok("up")
    shell(developer, shop, "echo order > /data/orders; echo photo > /site/upload")

    developer.write({"site/index.html": "two"})
    (node,) = (task.host for task in developer.cluster.running(f"{shop}_web"))
    assert f"probably on {node} (on one node)" in developer.ok("up", "--name", copy, "--data-from", shop)
    assert shell(developer, copy, "cat /data/orders /site/upload /site/index.html").split() == ["order", "photo", "two"]
    (replaced,) = developer.ok("data", "ls", "-q", copy).split()
    developer.ok("data", "restore", replaced, "rescued")
    assert (developer.folder / "rescued/index.html").read_text() == "one"
    shell(developer, copy, "echo test >> /data/orders")
    assert shell(developer, shop, "cat /data/orders /site/index.html").split() == ["order", "one"]

    # The stack's published port, on every node and on the container's gateway.
    addresses = [host.address for host in map(developer.cluster.lab.host, ("m1", "w1"))]
    gateway = shell(developer, shop, "ip route").split()[2]
    fetch = f"for a in {' '.join((*addresses, gateway))}; do timeout 2 wget -qO- http://$a:8071/ & done; wait"
    assert shell(developer, shop, fetch) == "one" * 3
    assert shell(developer, copy, f"{fetch}; echo done").split() == ["done"]

    assert "isolated copy" in developer.fails("service", "update", "--network-add", f"{shop}_default", f"{copy}_web")
    result = json.loads(developer.ok("up", "--name", copy, "--format=json"))
    assert result["status"] == "unchanged"
    assert developer.get(result["endpoints"][0]["url"]) == "two"

    developer.ok("down", "--name", copy, "--volumes")
    result = json.loads(developer.ok("up", "--rehearse", "--format=json"))
    assert (result["status"], developer.ok("stack", "ls", "-q").split()) == ("rehearsed", [shop])
    assert "rehearsal" not in developer.cluster.pyswarm("volume", "ls", "--nodes") + developer.ok("data", "ls")
    assert developer.get(developer.url(8071)) == "one"


def test_the_copy_of_a_cluster_volume_is_a_local_one(developer: Developer) -> None:
    shop, copy = developer.name, f"{developer.name}-copy"
    project = {"services": {"web": WEB}, "volumes": {"data": {"driver": "cluster"}}}
    developer.write({"compose.yaml": json.dumps(project), "site/index.html": "one"})
    developer.ok("up")
    shell(developer, shop, "echo order > /data/orders")

    developer.ok("up", "--name", copy, "--data-from", shop)
    assert shell(developer, copy, "cat /data/orders; rm /data/orders") == "order\n"
    assert shell(developer, shop, "cat /data/orders") == "order\n"
    assert f"Deleted volume {copy}_data" in developer.ok("down", "--name", copy, "--volumes")
