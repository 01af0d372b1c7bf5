"""Debian's Prometheus scrapes a lab from inside it: the dashboard's queries, 100 deploys, and a lost quorum."""

import json
import re
from pathlib import Path
from urllib.parse import urlencode

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

pytestmark = pytest.mark.journey("metrics")

STACK = """\
services:
  web:
    image: {image}
    environment: {{REVISION: "{revision}"}}
    stop_grace_period: 0s
    healthcheck: {{disable: true}}
    deploy: {{update_config: {{monitor: 1s}}}}
"""
CONFIG = """\
global: {scrape_interval: 2s, evaluation_interval: 2s}
rule_files: [rules.yml]
scrape_configs: [{job_name: pyswarm, static_configs: [{targets: ["127.0.0.1:9324"]}]}]
"""
VARIABLES = {"$instance": "127.0.0.1:9324", "$stack": ".*", "$__rate_interval": "1m"}


def test_prometheus_scrapes_a_lab(tmp_path: Path):
    # A lab of its own, whose removal also ends the exporter and Prometheus.
    with formed_lab(managers=2, workers=0) as lab:
        cluster, host = Cluster(lab), lab.host("m1")

        def deploy(revision: int) -> None:
            (tmp_path / "shop.yaml").write_text(STACK.format(image=cluster.web_image("1"), revision=revision))
            file = str(tmp_path / "shop.yaml")
            cluster.pyswarm("stack", "deploy", "-d", "--resolve-image=never", "-c", file, "shop", on="m1")

        def query(expression: str) -> list[float]:
            url = f"http://127.0.0.1:9090/api/v1/query?{urlencode({'query': expression})}"
            response = json.loads(host.run("curl", "-sS", "--noproxy", "*", url).stdout)
            assert response["status"] == "success", (expression, response)
            return sorted(float(each["value"][1]) for each in response["data"]["result"])

        def settled_series() -> set[str]:
            def is_settled() -> bool:
                nonlocal text
                text = cluster.pyswarm("metrics", "--per-task", on="m1")
                return "pyswarm_task_cpu_cores" in text and text.count('kind="used"') == 6

            text = ""
            cluster.until(is_settled, "samples of the task and both nodes")
            host.run("promtool", "check", "metrics", input=text)
            series = re.findall(r"^(pyswarm_.*) \S+$", text, re.MULTILINE)
            # These two daemons start with a node's first task.
            return {name for name in series if not re.search('daemon="pyswarm-(spawner|names)"', name)}

        deploy(0)
        (tmp_path / "rules.yml").write_text(cluster.pyswarm("metrics", "--rules"))
        (tmp_path / "prometheus.yml").write_text(CONFIG)
        prometheus = "prometheus --config.file=prometheus.yml --web.listen-address=127.0.0.1:9090"
        start = f"cd {tmp_path}; pyswarm metrics --listen 9324 >exporter.log 2>&1 & {prometheus} >prometheus.log 2>&1 &"
        host.run("sh", "-c", start)
        before = settled_series()
        for revision in range(1, 101):
            deploy(revision)
        assert settled_series() == before

        cluster.until(lambda: query("pyswarm_service_cpu_cores and on () pyswarm_up == 1") != [], "a full scrape")
        panels = json.loads(cluster.pyswarm("metrics", "--grafana"))["panels"]
        for target in (target for panel in panels for target in panel.get("targets", ())):
            expression = re.sub(r"\$\w+", lambda match: VARIABLES[match[0]], target["expr"])
            if "pyswarm_route_" in expression:
                assert query(expression) == []  # this cluster has no routes
            # Not every kernel has pressure stall information.
            elif "pressure" not in expression or Path("/proc/pressure/cpu").exists():
                cluster.until(lambda expression=expression: query(expression) != [], f"data for {expression}", 20)

        lab.kill("m2")
        cluster.until(lambda: query('ALERTS{alertname="PyswarmNoLeader"}') == [1], "the alert to be pending")
        assert (query("up"), query("pyswarm_up"), query("pyswarm_manager_up")) == ([1], [0], [0, 1])
        assert query("pyswarm_service_replicas_running") == []
        lab.boot("m2")
        cluster.until(lambda: query("pyswarm_up") == [1], "the quorum to return")
        assert "complete again" in (tmp_path / "exporter.log").read_text()
