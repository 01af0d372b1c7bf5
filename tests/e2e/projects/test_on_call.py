"""A stack's operator without its folder: maintenance, a backup and one-off commands, by command and from Python."""

import json
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer, project_lab
from lib.routes.route_lab import RouteLab

pytestmark = pytest.mark.exhaustive

URL = "https://shop.test/"
PAGE = '<h1>Back at 4</h1>\n"${HOME}" %[src] \\ # größer\n'
QUICK = {"stop_signal": "SIGKILL", "deploy": {"update_config": {"monitor": "1s"}}}

PROGRAM = """
import pyswarm

client = pyswarm.connect()
result = client.run("shop", "web", "sh", "-c", "cat; echo $MODE >&2; exit 3", input="sent")
assert (result.exit_code, result.stdout, result.stderr) == (3, b"sent", b"v2\\n"), result
assert client.plan_maintenance_on("shop").urls == ("https://shop.test",)
client.maintenance_on("shop", message="<b>soon")
print(*sorted(volume.name for each in client.backup_stack("shop").operations for volume in each.volumes))
"""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Not the shared lab, because a backup target covers every project's volumes."""
    with project_lab() as cluster:
        directory = cluster.lab.directory
        (directory / "offsite").mkdir()
        cluster.pyswarm("volume", "target", "create", f"--key-file={directory}/key", "offsite", f"{directory}/offsite")
        yield cluster


def deploy_and_lose_the_folder(operator: Developer, version: str) -> str:
    web = QUICK | {
        "image": BUSYBOX,
        "command": "httpd -f -p 80 -h /site",
        "environment": {"MODE": version},
        "secrets": ["token"],
        "volumes": ["./site:/site:ro", "files:/files"],
        "ports": ["shop.test:80/https"],
        "depends_on": ["db"],
    }
    db = QUICK | {"image": BUSYBOX, "command": "httpd -f -p 80 -h /data", "volumes": ["data:/data"]}
    project = {"services": {"web": web, "db": db}, "volumes": {"data": {}, "files": {}}}
    project["secrets"] = {"token": {"file": "token"}}
    operator.write({"compose.yaml": json.dumps(project), "site/index.html": version, "token": "s3cret"})
    result = operator.run("up")
    assert result.returncode == 0
    shutil.rmtree(operator.folder)
    operator.folder.mkdir()
    return result.stdout + result.stderr


def test_an_operator_closes_backs_up_repairs_and_opens_a_stack(cluster: Cluster, tmp_path: Path) -> None:
    routes, operator = RouteLab(cluster), Developer(cluster, tmp_path / "home", "shop")
    cluster.pyswarm("user", "update", "dev-shop", "--domain=shop.test")
    deploy_and_lose_the_folder(operator, "v1")
    clients = [routes.client(node) for node in cluster.lab.hosts]
    operator.ok("compose", "-p", "shop", "exec", "db", "sh", "-c", "echo row > /data/rows")

    def answers() -> set[tuple[int, str]]:
        return {(response.status, response.body) for client in clients * 5 if (response := client.get(URL))}

    operator.write({"page.html": PAGE})
    operator.ok("stack", "maintenance", "on", "--page=page.html", "shop")
    assert answers() == {(503, PAGE)}
    assert operator.ok("stack", "backup", "shop").count("Backed up shop_") == 2

    output = deploy_and_lose_the_folder(operator, "v2")
    assert "stack maintenance off shop" in output
    assert "Down until the new tasks are ready: shop_web\n" in output
    assert answers() == {(503, PAGE)}

    script = "echo $MODE $EXTRA $(cat /run/secrets/token /site/index.html); wget -qO- db/rows | tee /files/x; exit 3"
    result = operator.run("compose", "-p", "shop", "run", "--rm", "-e", "EXTRA={{x}}", "web", "sh", "-c", script)
    assert (result.returncode, result.stdout) == (3, "v2 {{x}} s3cretv2\nrow\n")
    assert operator.ok("compose", "-p", "shop", "exec", "web", "cat", "/files/x") == "row\n"

    operator.ok("compose", "-p", "shop", "stop", "web")
    assert "Route" not in cluster.pyswarm("alerts")
    assert not any(each.total.server_errors for each in routes.list_routes(with_traffic=True).routes[0].traffic)
    assert "is down without the page" in operator.run("stack", "maintenance", "off", "--dry-run", "shop").stderr
    operator.ok("compose", "-p", "shop", "start", "web")
    operator.ok("stack", "maintenance", "off", "shop")
    assert answers() == {(200, "v2")}

    program = operator.laptop.run(sys.executable, "-c", PROGRAM)
    assert program.stdout == "shop_data shop_files\n", program.stderr
    assert "&lt;b&gt;soon" in clients[0].get(URL).body
    assert "-run-" not in operator.ok("service", "ls")
    assert "stack.maintenance-on" in cluster.pyswarm("audit")

    node = cluster.pyswarm("service", "ps", "--format={{.Node}}", "shop_db").split()[0]
    operator.ok("down", "--name", "shop")
    cluster.until(lambda: not any(map(cluster.containers, cluster.up())), "every container to be gone")
    cluster.pyswarm("volume", "rm", "--yes", "--node", node, "shop_data")
    assert "shop_data" not in cluster.pyswarm("volume", "ls", on=node)
