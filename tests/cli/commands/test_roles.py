"""The command line of an operator who is limited to one stack, against a real manager."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.managers.user_cluster import UserCluster, user_cluster

pytestmark = pytest.mark.long

ORDINARY = """\
services:
  web:
    image: registry.lab:5000/web:1
    ports: ["8000:80"]
    networks: [proxy, default]
    secrets: [key]
    depends_on: [db]
    cap_drop: [ALL]
    cap_add: [NET_BIND_SERVICE]
    logging: {options: {max-size: 10m}}
    deploy: {replicas: 2, update_config: {failure_action: rollback}}
  db:
    image: registry.lab:5000/db:1
    environment: {PASSWORD: correct-horse}
    volumes: ["data:/var/lib/db"]
    tmpfs: [/tmp]
    ulimits: {memlock: -1}
volumes: {data: {}}
networks: {default: {}, proxy: {external: true}}
secrets: {key: {file: key.txt}}
"""

REFUSED = """\
services:
  web:
    image: registry.lab:5000/web:1
    ports:
      - "8001:81"
      - "443:443"
    secrets: [key]
  db:
    image: registry.lab:5000/db:1
    volumes:
      - data:/data
      - /srv/db:/var/lib/db
    cap_add: [SYS_ADMIN]
volumes: {data: {}}
networks:
  default:
    ipam:
      config: [{subnet: 172.28.0.0/16}]
secrets:
  key:
    file: key.txt
    name: key
"""


@pytest.fixture
def cluster() -> Iterator[UserCluster]:
    with user_cluster() as cluster:
        yield cluster


@pytest.fixture
def alice(cluster: UserCluster, pyswarm: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The environment of her commands."""
    monkeypatch.chdir(tmp_path)
    Path("key.txt").write_text("content")
    pyswarm.paths = cluster.leader.paths
    pyswarm.ok("network", "create", "proxy")
    scope = ("--stack=shop", "--network=proxy", "--ports=8000-8099")
    return {"PYSWARM_CREDENTIALS": pyswarm.ok("user", "create", "alice", "--role=operator", *scope, "--credentials")}


def test_an_ordinary_stack_can_be_managed(cluster: UserCluster, pyswarm: Any, alice: dict[str, str]) -> None:
    Path("shop.yaml").write_text(ORDINARY)
    pyswarm.ok("service", "create", "-d", "--no-resolve-image", "--name=other", "registry.lab:5000/other:1")
    run: Callable[..., str] = lambda *arguments: pyswarm.ok(*arguments, **alice)  # noqa: E731
    assert "shop_web" in run("stack", "plan", "--resolve-image=never", "-c", "shop.yaml", "shop")
    run("stack", "deploy", "-d", "--resolve-image=never", "-c", "shop.yaml", "shop")
    assert run("service", "ls", "--format", "{{.Name}}").split() == ["shop_db", "shop_web"]
    run("service", "scale", "-d", "shop_web=3")
    run("secret", "rotate", "-d", "shop_key", "shop.yaml")
    run("service", "rollback", "-d", "shop_web")
    assert "shop_web" in run("why", "shop_web")
    assert "no such service: other" in pyswarm.fails("service", "rm", "other", **alice)
    run("stack", "rm", "-d", "shop")
    assert [service.spec.name for service in cluster.snapshot.services()] == ["other"]


def test_plan_and_deploy_name_each_refused_line(cluster: UserCluster, pyswarm: Any, alice: dict[str, str]) -> None:
    Path("shop.yaml").write_text(REFUSED)
    arguments = ("--resolve-image=never", "-c", "shop.yaml", "shop")
    errors = [pyswarm.fails("stack", command, *arguments, **alice) for command in ("plan", "deploy")]
    for error in errors:
        for expected in (
            "shop.yaml:6:9: service shop_web: endpoint_spec.ports: port 443 is outside your ports (8000-8099)",
            "shop.yaml:12:9: service shop_db: mounts: the bind mount /srv/db gives access to the node and needs an",
            "shop.yaml:13:15: service shop_db: capability_add: the capability SYS_ADMIN",
            "shop.yaml:18:7: network shop_default: subnets:",
            "shop.yaml:22:5: secret key: name: it must start with shop_",
            "Use a named volume",
        ):
            assert expected in error
    assert [cluster.snapshot.count(kind) for kind in ("service", "secret", "network", "stack")] == [0, 0, 1, 0]
