"""Docker's own CLI as a viewer, a scoped operator and an admin, on a lab, with the files of `context export`."""

import re
import subprocess
import time
from collections.abc import Iterator

import pytest
from lib.labs.startup import new_lab
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab.demo import push_web_image
from pyswarm.deploy.lab.lab import Lab
from pyswarm.proto.paths import NodePaths

pytestmark = pytest.mark.exhaustive

STACK = """
version: "3.9"
services:
  web:
    image: {image}
    entrypoint: [sh, -c, "echo hello from {name}; exec sleep 999"]
    stop_grace_period: 0s
    environment: {{PASSWORD: sesame}}
"""


class DockerUser:
    """Runs on the worker, which stands for a laptop."""

    def __init__(self, lab: Lab, name: str, *rights: str) -> None:
        manager, self._laptop, self._name = lab.host("m1"), lab.host("w1"), name
        invitation = re.findall(r"SWMINV-\S+", lab.manager_command("user", "create", name, *rights))[0]
        home = lab.directory / name
        pyswarm = ("env", f"PYSWARM_CONFIG={home}", "pyswarm")
        self._laptop.run(*pyswarm, "context", "create", "prod", "--invitation", invitation, manager.address)
        exported = self._laptop.run(*pyswarm, "context", "export", "--docker", str(home / "docker"), "prod").stdout
        self._docker = ("env", *exported.split()[1:], f"DOCKER_CONFIG={home}", "docker")

    def attempt(self, line: str, input: str = "") -> subprocess.CompletedProcess[str]:
        done = self._laptop.run(*self._docker, *line.split(), input=input, check=False)
        print(f"{self._name}$ docker {line}\n{done.stdout}{done.stderr}", end="")
        return done

    def ok(self, line: str, input: str = "") -> str:
        done = self.attempt(line, input)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def refused(self, line: str, input: str = "") -> str:
        done = self.attempt(line, input)
        assert done.returncode != 0
        return done.stderr

    def start(self, line: str) -> subprocess.Popen[str]:
        return self._laptop.popen(*self._docker, *line.split())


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


def test_dockers_cli_has_the_rights_of_its_user(lab: Lab):
    image = push_web_image(lab, "1")
    admin, viewer = DockerUser(lab, "ada", "--role", "admin"), DockerUser(lab, "vera", "--role", "viewer")
    operator = DockerUser(lab, "alice", "--role", "operator", "--stack", "shop")
    shop, payroll = (STACK.format(image=image, name=name) for name in ("shop", "payroll"))

    admin.ok("stack deploy -c - payroll", payroll)
    assert operator.attempt("stack deploy -c - shop", shop).stderr == ""
    assert "@sha256:" in operator.ok("service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Image}} shop_web")
    operator.refused("stack deploy -c - payroll", payroll)
    assert "needs an admin" in operator.refused("stack deploy -c - shop", shop + "    volumes: [/srv/db:/data]\n")
    assert "needs the role operator" in viewer.refused("stack deploy -c - shop", shop)
    assert "needs the role operator" in viewer.refused("service scale --detach shop_web=2")
    operator.ok("service scale --detach shop_web=2")
    admin.ok("service scale --detach payroll_web=2")
    lab.wait_until(lambda: lab.manager_command("service", "ls").count("2/2") == 2, "tasks", timeout_seconds=60)

    for user in (viewer, operator, admin):
        listed, events = user.ok("service ls"), user.ok("events --since 10m --until 0s")
        assert "shop_web" in listed
        assert "shop_web" in events
        assert ("payroll" in listed) == ("payroll" in events) == (user is not operator)
        assert (" container " in events) == (user is admin)
        assert user.ok("service ps shop_web").count("Running") >= 2
        assert user.ok("service logs shop_web").count("hello from shop") == 2
        assert user.ok("node ls").count("Ready") == 2
        assert "Is Manager: true" in user.ok("info")
        assert ("sesame" in user.ok("service inspect --pretty shop_web")) == (user is not viewer)
    operator.refused("service logs payroll_web")
    assert "needs the role admin" in operator.refused("ps")
    assert admin.ok(f"run --rm --entrypoint echo {image} hello") == "hello\n"

    with admin.start(f"run --rm --entrypoint sh {image} -c echo;sleep${{IFS}}999") as attached:
        assert attached.stdout.readline() == "\n"
        lab.manager_command("user", "revoke", "ada")
        began = time.monotonic()
        attached.wait(TIMEOUT_SECONDS)
        print(f"`docker run` ended {time.monotonic() - began:.2f} s after the revocation")
        assert time.monotonic() - began < 1
    assert "revoked" in admin.refused("ps")

    operator.ok("stack rm shop")
    print(audit := lab.manager_command("audit"))
    assert re.search(r"alice .* docker.GET /containers/json .* refused", audit)
    assert re.search(r"ada .* docker.POST /containers/\{name\}/start .* ok", audit)
