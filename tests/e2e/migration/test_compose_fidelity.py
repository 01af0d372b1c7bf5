"""A Compose project runs as before in pyswarm without its files, returns unchanged, and is taken over by `up`."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.docker_migration.migration_lab import BUSYBOX_IMAGE, WEB_IMAGE, DockerSite, migration_lab, serving

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

PROJECT = {
    "services": {
        "db": {
            "image": WEB_IMAGE,
            "container_name": "the-database",
            "command": serving("/data", "echo start >> /data/starts; echo start >> /cache/starts"),
            "volumes": ["data:/data"],
            "healthcheck": {"test": "wget -qO- 127.0.0.1/starts", "interval": "1s"},
            "networks": {"default": {"aliases": ["primary"]}, "fixed": {"ipv4_address": "172.29.7.7"}},
            "restart": "always",
        },
        "setup": {
            "image": BUSYBOX_IMAGE,
            "command": ["sh", "-c", "echo ran >> /data/setups"],
            "volumes": ["data:/data"],
        },
        "app": {
            "image": BUSYBOX_IMAGE,
            "command": serving(
                "/site", "wget -qO- primary/starts || exit 1; env > /site/env; cp /run/secrets/key /site"
            ),
            "environment": {"GREETING": "${GREETING}", "FORMAT": "{{.Name}} $$HOME"},
            "volumes": ["./site:/site"],
            "secrets": ["key"],
            "ports": ["127.0.0.1:8081:80"],
            "networks": ["default", "fixed"],
            "links": ["db:linked"],
            "depends_on": {
                "db": {"condition": "service_healthy"},
                "setup": {"condition": "service_completed_successfully"},
            },
            "restart": "on-failure:3",
        },
        "worker": {
            "image": WEB_IMAGE,
            "command": serving("/cache", "[ -e /cache/id ] || hostname > /cache/id"),
            "deploy": {"replicas": 2},
            "mem_limit": "64m",
            "restart": "unless-stopped",
        },
        "idle": {"image": BUSYBOX_IMAGE, "command": serving("/"), "restart": "always"},
    },
    "networks": {"fixed": {"ipam": {"config": [{"subnet": "172.29.7.0/24"}]}}},
    "volumes": {"data": {}},
    "secrets": {"key": {"file": "./key.txt"}},
}


@pytest.fixture(scope="module")
def site() -> Iterator[DockerSite]:
    with migration_lab(workers=0, has_swarm=False) as site:
        yield site


def start_project(site: DockerSite) -> Path:
    folder = site.manager.state / "srv/shop"
    folder.mkdir(parents=True)
    (folder / ".env").write_text("GREETING=hello\n")
    (folder / "key.txt").write_text("the key")
    site.deploy_project(PROJECT, "shop")
    site.docker("stop", "shop-idle-1")
    (folder / ".env").unlink()
    (folder / "compose.yaml").unlink()
    return folder


def docker_states(site: DockerSite) -> dict[str, tuple[str, str, int]]:
    ids = site.docker("ps", "--all", "--quiet", "--filter", "label=com.docker.compose.oneoff").split()
    return {
        item["Name"]: (item["State"]["Status"], policy["Name"] or "no", policy["MaximumRetryCount"])
        for item in json.loads(site.docker("inspect", *ids))
        for policy in [item["HostConfig"]["RestartPolicy"]]
    }


def test_a_project_runs_as_before_without_its_files_and_returns(site):
    folder, pyswarm = start_project(site), site.cluster.pyswarm
    before = docker_states(site)
    worker_ids = [site.docker("exec", f"shop-worker-{n}", "cat", "/cache/id") for n in (1, 2)]

    def in_service(name, *command):
        return pyswarm("service", "exec", f"shop_{name}", *command, on="m1")

    def check_pyswarm(starts):
        for name in ("db", "primary", "the-database", "linked", "172.29.7.7"):
            assert in_service("app", "wget", "-qO-", f"{name}/starts").split() == ["start"] * starts
        assert in_service("db", "cat", "/cache/starts", "/data/setups").split() == ["start"] * starts + ["ran"]
        assert [in_service("app", "wget", "-qO-", f"shop-worker-{n}/id") for n in (1, 2)] == worker_ids
        variables = site.run("m1", "busybox", "wget", "-qO-", "127.0.0.1:8081/env").decode().splitlines()
        assert {"GREETING=hello", "FORMAT={{.Name}} $HOME"} <= set(variables)
        with pytest.raises(RuntimeError):
            site.run("m1", "busybox", "wget", "-qO-", f"{site.manager.address}:8081/env")
        assert in_service("app", "cat", "/run/secrets/key") == "the key"

    assert "shop_setup" in pyswarm("migrate", "plan", on="m1")
    pyswarm("init", "--advertise-addr", site.manager.address, on="m1")
    pyswarm("migrate", "switch", on="m1", timeout_seconds=240)
    check_pyswarm(starts=2)
    site.restart_dockerd(site.manager)
    assert {state for state, _, _ in docker_states(site).values()} == {"exited"}

    pyswarm("migrate", "back", on="m1", timeout_seconds=240)
    assert docker_states(site) == before
    assert site.docker("exec", "shop-app-1", "wget", "-qO-", "the-database/starts").split() == ["start"] * 3

    pyswarm("migrate", "switch", on="m1", timeout_seconds=240)
    check_pyswarm(starts=4)

    def up():
        return site.manager.run("pyswarm", "up", "--project-directory", str(folder), check=False, timeout_seconds=240)

    pyswarm("migrate", "finish", "--yes", on="m1", timeout_seconds=240)
    check_pyswarm(starts=5)
    (folder / ".env").write_text("GREETING=hello\n")
    (folder / "compose.yaml").write_text(json.dumps(PROJECT))
    assert "x-pyswarm: {./PATH: host}" in up().stderr
    (folder / "compose.yaml").write_text(json.dumps(PROJECT | {"x-pyswarm": {"./site": "host"}}))
    for image in (BUSYBOX_IMAGE, WEB_IMAGE):  # the lab has no registry
        site.run("m1", "sh", "-ec", 'docker save "$0" | pyswarm image load; pyswarm image push --cluster "$0"', image)
    result = up()
    assert result.returncode == 0, result.stdout + result.stderr
    assert in_service("db", "cat", "/cache/starts", "/data/starts").split() == ["start"] * 12
    assert [in_service("app", "wget", "-qO-", f"shop-worker-{n}/id") for n in (1, 2)] == worker_ids
    assert "node.hostname==m1" in pyswarm("service", "inspect", "shop_app", on="m1")
