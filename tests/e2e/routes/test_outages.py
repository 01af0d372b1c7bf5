"""A site without a task raises a critical alert within two minutes, and a finished step raises none."""

import json
import time
from pathlib import Path

import pytest
from lib.routes.route_lab import route_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]


def test_routes_without_a_task_alert_and_a_finished_step_does_not(tmp_path_factory: pytest.TempPathFactory) -> None:
    directory = tmp_path_factory.mktemp("o")
    with route_lab(workers=0) as routes:
        cluster, image = routes.cluster, routes.backend_image

        def pyswarm(*arguments: str) -> str:
            done = routes.lab.host("m1").run("pyswarm", *arguments, check=False, timeout_seconds=120)
            print(f"$ pyswarm {' '.join(arguments)}\n{done.stdout}{done.stderr}")
            return done.stdout + done.stderr

        def alerts() -> dict[tuple[str, str], dict[str, str]]:
            listed = routes.lab.host("m1").run("pyswarm", "alerts", "--format", "json", check=False).stdout
            return {(row["Alert"], row["Subject"]): row for row in map(json.loads, listed.splitlines())}

        cluster.pyswarm("node", "update", "--label-add", "rack=a", "m1")
        on_rack = {"placement": {"constraints": ["node.labels.rack==a"]}}
        once = {"restart_policy": {"condition": "none"}}
        services = {
            "web": {"image": image, "ports": ["shop.test:8000/https"], "deploy": on_rack},
            "migrate": {"image": image, "entrypoint": ["sh", "-c", "exit 0"], "deploy": once},
        }
        file = Path(directory, "shop.json")
        file.write_text(json.dumps({"services": services}))
        cluster.pyswarm("stack", "deploy", "-c", str(file), "shop", on="m1")
        client = routes.client()
        routes.wait_for(client, "https://shop.test/")
        assert "0/0 (1/1 completed)" in pyswarm("stack", "services", "shop")
        explanation = pyswarm("why", "shop_migrate")
        assert "it exited with status 0" in explanation
        assert "--force" not in explanation

        routes.create_backend("edge", "edge.test:8000/https", "--mode", "global", "--constraint", "node.labels.rack==b")
        cluster.pyswarm("node", "update", "--label-rm", "rack", "m1")
        routes.wait_for(client, "https://shop.test/", status=503)
        down_at = time.monotonic()
        keys = {("PyswarmRouteDown", "shop_web"), ("PyswarmRouteDown", "edge")}
        cluster.until(
            lambda: keys <= {key for key, row in alerts().items() if row["State"] == "firing"},
            "both routes to alert",
            timeout_seconds=120,
        )
        print(f"both alerts fired after {time.monotonic() - down_at:.0f} s")
        pyswarm("alerts")
        assert {alerts()[key]["Severity"] for key in keys} == {"critical"}
        assert alerts()["PyswarmRouteDown", "shop_web"]["Summary"].startswith("https://shop.test is down.")
        assert "shop_migrate" not in {subject for _, subject in alerts()}
        assert "edge: down: no available node matches it" in pyswarm("service", "ls")
        assert "https://edge.test is down" in pyswarm("route", "ls")
        assert "down since" in pyswarm("why", "shop_web")

        cluster.pyswarm("node", "update", "--label-add", "rack=a", "m1")
        routes.wait_for(client, "https://shop.test/")
        cluster.until(lambda: ("PyswarmRouteDown", "shop_web") not in alerts(), "the alert to end", timeout_seconds=90)
