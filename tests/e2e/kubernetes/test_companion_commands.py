"""The service commands and Docker's clients on a running service with a sidecar, an init container and a secret."""

import json
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from lib.images.debian_image import push_to_lab
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.runtime.own_node import busybox_image

from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.exhaustive

STACK = """
services:
  web:
    image: {web}
    main_container: app
    command: [sh, -c, "echo from app; exec sleep 1001"]
    stop_grace_period: 0s
    environment: {{KEY: {{secret: key}}}}
    volumes: [{{type: task, source: shared, target: /shared}}]
    networks: {{default: {{task_aliases: ["web-{{{{.Task.Ordinal}}}}"], port_map: {{80: 8080}}}}}}
    pre_start:
      - {{name: migrate, command: [sh, -c, "echo from migrate | tee /shared/note"], per_replica: true}}
    sidecars:
      shipper:
        image: {shipper}
        command: [sh, -c, "echo from shipper; exec sleep 1002"]
        environment: {{TOKEN: {{secret: token}}}}
        volumes: [{{type: task, source: shared, target: /in}}]
    deploy:
      stable_slots: parallel
      update_config: {{monitor: 0s}}
      placement: {{constraints: [node.hostname==w1]}}
secrets:
  key: {{content: one}}
  token: {{content: first}}
"""
RELABEL = """
import docker, sys
service = docker.DockerClient(sys.argv[1], version="auto").services.get("shop_web")
service.update(labels=service.attrs["Spec"]["Labels"] | {"by": "docker-py"})
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=1) as lab:
        images = {name: push_to_lab(lab, busybox_image(), f"{name}:1") for name in ("web", "shipper")}
        file = lab.directory / "stack.yaml"
        file.write_text(STACK.format(**images))
        cluster = Cluster(lab)
        cluster.pyswarm("stack", "deploy", "-c", str(file), "shop")
        yield cluster


def service(cluster: Cluster, line: str) -> str:
    output = cluster.pyswarm("service", *line.split())
    print(f"$ pyswarm service {line}\n{output}")
    return output


def spec_of(cluster: Cluster) -> Any:
    return json.loads(cluster.pyswarm("service", "inspect", "shop_web"))[0]["Spec"]


def test_logs_name_their_container(cluster: Cluster) -> None:
    lines = service(cluster, "logs --no-task-ids shop_web").splitlines()
    assert lines[0] == "shop_web.1/migrate@w1    | from migrate"
    assert sorted(lines[1:]) == ["shop_web.1/app@w1    | from app", "shop_web.1/shipper@w1    | from shipper"]
    assert service(cluster, "logs --raw --container shipper shop_web") == "from shipper\n"
    assert service(cluster, "logs --raw --container app shop_web.1") == "from app\n"
    assert cluster.pyswarm("logs", "shop_web.1") == "from app\n"


def test_exec_top_and_cp_enter_the_chosen_container(cluster: Cluster) -> None:
    assert "KEY=one" in service(cluster, "exec --container app shop_web.1 env")
    of_sidecar = service(cluster, "exec --container shipper shop_web.1 env")
    assert ("TOKEN=first" in of_sidecar, "KEY=" in of_sidecar) == (True, False)
    assert "sleep 1002" in service(cluster, "top --container shipper shop_web")
    assert "sleep 1002" not in service(cluster, "top shop_web")
    copy = cluster.lab.directory / "note"
    service(cluster, f"cp --container shipper shop_web.1:/in/note {copy}")
    assert copy.read_text() == "from migrate\n"
    for verb, *rest in (("exec", "true"), ("logs",), ("top",)):
        error = cluster.refused("service", verb, "--container", "typo", "shop_web", *rest, on="m1")
        assert "has no container typo\nGive --container one of: app, migrate, shipper." in error
    assert "is not running" in cluster.refused("service", "exec", "--container=migrate", "shop_web", "true", on="m1")


def test_images_are_pinned_and_a_rotation_reaches_the_sidecar(cluster: Cluster) -> None:
    assert all("@sha256:" in each["ContainerSpec"]["Image"] for each in spec_of(cluster)["TaskTemplate"]["Companions"])
    file = cluster.lab.directory / "token"
    file.write_text("second")
    cluster.pyswarm("secret", "rotate", "shop_token", str(file))
    read = "exec --container shipper shop_web.1 env"
    cluster.until(lambda: "TOKEN=second" in service(cluster, read), "the sidecar to have the new secret")
    assert "$TOKEN  shop_token.2" in service(cluster, "inspect --pretty shop_web")


def test_dockers_clients_keep_what_they_do_not_see(cluster: Cluster) -> None:
    host, expected = cluster.lab.host("m1"), spec_of(cluster)
    socket = f"unix://{NodePaths(host.state).docker_socket}"
    for line in (
        "ls",
        "inspect --pretty shop_web",
        "ps shop_web",
        "logs --details shop_web",
        "scale -d shop_web=2",
        "update -d --env-add A=b --mount-add type=tmpfs,target=/t --secret-add shop_key shop_web",
        "update -d --env-rm A --mount-rm /t --secret-rm shop_key shop_web",
    ):
        done = host.run("docker", "-H", socket, "--config", str(cluster.lab.directory), "service", *line.split())
        print(f"$ docker service {line}\n{done.stdout}")

    host.run(sys.executable, "-c", RELABEL, socket)
    expected["Labels"]["by"], expected["Mode"]["Replicated"]["Replicas"] = "docker-py", 2
    assert spec_of(cluster) == expected
