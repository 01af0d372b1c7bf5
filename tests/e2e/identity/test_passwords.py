"""A password from `.env` reaches its container and the operators, but no viewer and no log of a CI job."""

import json
import re
from collections.abc import Iterator

import pytest
from lib.labs.startup import new_lab

from pyswarm.deploy.lab.demo import push_web_image
from pyswarm.deploy.lab.lab import Lab
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.thorough

COMPOSE_FILE = """
version: "3.9"
services:
  cache:
    image: {image}
    entrypoint: [sh, -c, "exec sleep 999", --]
    command: --requirepass ${{PW}}
    stop_grace_period: 0s
    environment: {{URL: "redis://:${{OTHER}}@db"}}
    healthcheck: {{test: "true -a ${{PW}}", interval: 1s}}
    labels: {{note: "${{PW}}"}}
    deploy:
      labels: {{note: "${{PW}}"}}
      update_config: {{monitor: 1s}}
"""


class User:
    """Runs on the worker, which stands for a laptop."""

    def __init__(self, lab: Lab, role: str) -> None:
        self._laptop, self._role, self._folder = lab.host("w1"), role, lab.directory / "shop"
        self._variables = [f"PYSWARM_CONFIG={lab.directory / role}", f"DOCKER_CONFIG={lab.directory / role}"]
        invitation = re.findall(r"SWMINV-\S+", lab.manager_command("user", "create", role, "--role", role))[0]
        self.run(f"pyswarm context create prod --invitation {invitation} {lab.host('m1').address}")
        self._variables.append("PYSWARM_CONTEXT=prod")
        self._variables += self.run(f"pyswarm context export --docker {lab.directory / role}/docker prod").split()[1:4]

    def run(self, line: str, *, succeeds: bool = True) -> str:
        done = self._laptop.run("env", "-C", str(self._folder), *self._variables, "sh", "-c", line, check=False)
        print(f"{self._role}$ {line}\n{done.stdout[:3000]}{done.stderr}")
        assert (done.returncode == 0) == succeeds
        return done.stdout + done.stderr


@pytest.fixture
def lab() -> Iterator[Lab]:
    with new_lab(managers=1, workers=1) as made:
        manager = made.host("m1")
        manager.extra_config = '[docker-api]\nlisten = "0.0.0.0:2376"\n'
        made.start_network()
        made.form_cluster()
        folder = NodePaths(manager.state).config_file.with_name("docker-api")
        made.manager_command("docker-certificate", "--server", manager.address, str(folder))
        yield made


def test_a_password_is_in_no_plan_and_hidden_from_viewers_however_it_was_deployed(lab: Lab):
    project = lab.directory / "shop"
    project.mkdir()
    (project / "compose.yaml").write_text(COMPOSE_FILE.format(image=push_web_image(lab, "1")))
    (project / ".env").write_text("PW=planted-one\nOTHER=planted-two\n")
    operator, viewer = User(lab, "operator"), User(lab, "viewer")

    for line in (
        "pyswarm up -d --format json",
        "PW=planted-new pyswarm up -d --dry-run",
        "PW=planted-new pyswarm up -d --format json",
        "pyswarm stack deploy -c compose.yaml --env-file .env plain",
        "PW=planted-new pyswarm stack plan -c compose.yaml --env-file .env plain",
        "PW=planted-new pyswarm stack plan -c compose.yaml --env-file .env --format json plain",
        "PW=planted-one OTHER=planted-two docker stack deploy -c compose.yaml docker",
    ):
        assert "planted" not in operator.run(line)

    for service in ("shop_cache", "plain_cache", "docker_cache"):
        assert "planted" in operator.run(f"pyswarm service inspect --pretty {service}")
        for line in (
            "pyswarm service inspect {}",
            "pyswarm service inspect --pretty {}",
            "pyswarm service ps --no-trunc {}",
            "pyswarm inspect $(pyswarm service ps -q {})",
            "pyswarm why {}",
            "docker service inspect {}",
            "docker inspect --type task $(docker service ps -q {})",
        ):
            assert "planted" not in viewer.run(line.format(service))
    for line in (
        "pyswarm compose ps --format json",
        "pyswarm service ls --format json",
        "pyswarm events --since 9m --until 0s",
    ):
        assert "planted" not in viewer.run(line)

    (copied,) = json.loads(viewer.run("docker service inspect docker_cache"))
    arguments = " ".join(copied["Spec"]["TaskTemplate"]["ContainerSpec"]["Args"])
    assert arguments == "--requirepass (hidden)"
    for client in ("pyswarm", "docker"):
        refusal = operator.run(
            f"{client} service update -d --args \"--requirepass '(hidden)'\" docker_cache", succeeds=False
        )
        assert "copied from output that masks" in refusal
    operator.run("docker service update -d --label-add team=shop docker_cache")
    assert "--requirepass planted-one" in operator.run("docker service inspect --pretty docker_cache")
