"""A route works as soon as `up` has succeeded."""

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer
from lib.routes.route_lab import RouteLab

pytestmark = pytest.mark.exhaustive


def test_the_first_request_after_up_is_served(
    cluster: Cluster, developer: Developer, request: pytest.FixtureRequest
) -> None:
    # The developer has no domains, so root deploys and removes the stack.
    request.addfinalizer(lambda: cluster.pyswarm("down", "--name", developer.name, on="m1"))
    routes, hosts = RouteLab(cluster), []
    for host in ("first.test", "second.test"):  # the first one also starts the proxy
        hosts.append(f"{host}:80/https")
        command = "[sh, -c, 'echo page > /tmp/index.html; exec httpd -f -h /tmp']"
        service = f"{{image: '{BUSYBOX}', command: {command}, ports: {hosts}, stop_grace_period: 0s}}"
        developer.write({"compose.yaml": f"services:\n  web: {service}\n"})
        result = cluster.lab.host("m1").run("pyswarm", "up", "-f", str(developer.folder / "compose.yaml"))
        assert f"https://{host} -> " in result.stdout
        for node in cluster.lab.hosts:
            assert routes.client(node).get(f"https://{host}/", timeout_seconds=3).status == 200
