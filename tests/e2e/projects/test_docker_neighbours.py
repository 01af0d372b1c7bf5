"""What the programs beside a project find on its node: Docker's CLI, Compose, Traefik, and clients of `localhost`."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.projects.docker_on_node import PROGRAMS, on_node
from lib.projects.project_lab import BUSYBOX, Developer

from pyswarm.common.specs.compose_labels import NAME_LABEL, SERVICE_LABEL
from pyswarm.common.values.container_name import EXPOSE_LABEL

pytestmark = pytest.mark.exhaustive

SOCKET, ROOT = "/var/run/docker.sock", "/var/lib/docker"


def server(text: str, **keys: object) -> dict[str, object]:
    script = f"trap exit TERM; mkdir /www; echo {text} > /www/index.html; httpd -f -p 8000 -h /www & wait"
    placement = {"constraints": ["node.hostname == m1"]}
    return {"image": BUSYBOX, "command": ["sh", "-c", script], "deploy": {"placement": placement}, **keys}


def write(developer: Developer, **services: object) -> None:
    developer.write({"compose.yaml": json.dumps({"services": services})})


def get(cluster: Cluster, url: str, *words: str, on: str = "m1") -> str:
    return cluster.lab.host(on).run("curl", "-gfsS", "-m5", "--noproxy", "*", *words, url, check=False).stdout.strip()


@pytest.fixture
def admin(developer: Developer, cluster: Cluster) -> Developer:
    credentials = cluster.pyswarm("user", "create", f"admin-{developer.name}", "--role=admin", "--credentials")
    developer.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()
    return developer


@pytest.fixture
def no_docker(cluster: Cluster) -> Iterator[None]:
    """Hide this machine's /var/lib/docker from m1, whose own files are elsewhere."""
    host = cluster.lab.host("m1")
    assert host.run("test", "-e", SOCKET, check=False).returncode
    host.run("mount", "-t", "tmpfs", "empty", "/var/lib")
    yield
    host.run("umount", "--lazy", "/var/lib")


def test_scripts_and_compose_find_a_container_but_cannot_start_a_second_one(cluster: Cluster, developer: Developer):
    name = developer.name
    write(developer, web=server("web", ports=["8020:8000"]), db=server("db", container_name="postgres"))
    assert "is only a DNS name" in developer.run("up").stderr
    assert on_node(cluster, "docker", "exec", f"{name}-db-1", "cat", "/www/index.html").stdout == "db\n"
    assert "No such container" in on_node(cluster, "docker", "exec", "postgres", "true", check=False).stderr
    taken = developer.fails("service", "update", f"--container-label-add={NAME_LABEL}=postgres", f"{name}_db")
    assert "container name postgres is outside your stacks" in taken
    assert [get(cluster, "http://[::1]:8020/", on=host.name) for host in cluster.up()] == ["web"] * len(cluster.up())

    compose = ("docker-compose", "--project-directory", str(developer.folder))
    tasks = developer.ok("stack", "ps", "-q", name)
    assert on_node(cluster, *compose, "ps", "--format={{.Name}}").stdout.split() == [f"{name}-db-1", f"{name}-web-1"]
    assert on_node(cluster, *compose, "exec", "-T", "web", "cat", "/www/index.html").stdout == "web\n"
    assert name in on_node(cluster, *compose, "ls").stdout
    for verb in (("up", "-d"), ("down", "--volumes"), ("stop",), ("run", "web", "true")):
        result = on_node(cluster, *compose, *verb, check=False)
        assert result.returncode, verb
        assert "runs as a stack of pyswarm" in result.stderr
    assert len(on_node(cluster, "docker", "ps", "-aq", f"--filter=name={name}").stdout.split()) == 2
    assert "is unchanged" in developer.ok("up")
    assert developer.ok("stack", "ps", "-q", name) == tasks


def test_an_upgrade_restarts_only_what_has_changed(cluster: Cluster, admin: Developer):
    name, services = admin.name, {"db": server("db", container_name="db", expose=[5432]), "web": server("web")}
    write(admin, **services)
    admin.ok("up")
    for key, labels in (("db", (SERVICE_LABEL, NAME_LABEL, EXPOSE_LABEL)), ("web", (SERVICE_LABEL,))):
        admin.ok("service", "update", *(f"--container-label-rm={label}" for label in labels), f"{name}_{key}")
    tasks = admin.ok("service", "ps", "-q", f"{name}_db")
    assert "is unchanged" in admin.ok("up")
    write(admin, **services | {"web": server("new")})
    assert f"`expose` of {name}_db after the next change" in admin.run("up", "--overwrite-hand-changes").stderr
    assert admin.ok("service", "ps", "-q", f"{name}_db") == tasks
    assert on_node(cluster, "docker", "exec", f"{name}-web-1", "cat", "/www/index.html").stdout == "new\n"
    admin.ok("up", "--force-recreate", "--overwrite-hand-changes", "db")
    assert on_node(cluster, "docker", "exec", "db", "cat", "/www/index.html").stdout == "db\n"


@pytest.mark.usefixtures("no_docker")
def test_traefik_routes_by_exposed_ports_and_composes_labels(cluster: Cluster, admin: Developer):
    rule = '--providers.docker.defaultRule=Host(`{{ index .Labels "com.docker.compose.service" }}.test`)'
    loaders = (f"{path.resolve()}:{path}:ro" for path in Path("/").glob("lib*/ld-linux*"))  # it needs no library
    mounts = [f"{SOCKET}:{SOCKET}:ro", f"{PROGRAMS.resolve()}/traefik:/traefik:ro", *loaders]
    traefik = server("", ports=["8021:80"], volumes=mounts)
    traefik["command"] = ["/traefik", "--entrypoints.web.address=:80", "--providers.docker", rule]
    guest = server("guest", network_mode="service:web", expose=[8001])
    guest["command"][-1] = guest["command"][-1].replace("8000", "8001")
    del guest["deploy"]
    write(admin, traefik=traefik, web=server("web", expose=[8000]), guest=guest)
    admin.ok("up")
    for key in ("web", "guest"):
        cluster.until(lambda key=key: get(cluster, "http://127.0.0.1:8021/", f"-HHost: {key}.test") == key, key)


@pytest.mark.usefixtures("no_docker")
@pytest.mark.parametrize("program", ["docker", "pyswarm"])
def test_a_standalone_container_gets_our_socket_and_volumes_and_finds_itself(cluster: Cluster, program: str):
    host = cluster.lab.host("m1")

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        return on_node(cluster, "docker", "run", *words) if program == "docker" else host.run("pyswarm", "run", *words)

    run("--rm", f"--volume={program}:/data", BUSYBOX, "sh", "-c", "echo kept > /data/file")
    file = f"{ROOT}/volumes/{program}/_data/file"
    cadvisor = run("--rm", "--read-only", f"--volume={ROOT}/:{ROOT}:ro", BUSYBOX, "cat", file)
    assert (cadvisor.stdout, "only the folder `volumes`" in cadvisor.stderr) == ("kept\n", True)
    look = f"cat {file}; test -S {SOCKET} -a -f /.dockerenv && grep -om1 'docker/containers/.*' /proc/self/mountinfo"
    mounts = (f"--volume={SOCKET}:{SOCKET}", f"--mount=type=bind,source={ROOT}/volumes,target={ROOT}/volumes")
    agent = run(f"--name=agent-{program}", *mounts, BUSYBOX, "sh", "-c", look).stdout
    own_id = on_node(cluster, "docker", "inspect", "--format={{.Id}}", f"agent-{program}").stdout.strip()
    assert agent.startswith(f"kept\ndocker/containers/{own_id}/")
    host.run("pyswarm", "rm", f"agent-{program}")
    host.run("pyswarm", "volume", "rm", program)
    assert all(host.run("test", "-e", path, check=False).returncode for path in (SOCKET, ROOT))


@pytest.mark.usefixtures("no_docker")
def test_only_an_admin_may_deploy_portainers_mounts(cluster: Cluster, developer: Developer, request):
    mounts = [f"{path}:{path}" for path in (SOCKET, f"{ROOT}/volumes")]
    for mount in (mounts[1], f"{ROOT}/volumes/other_data/_data:/data", f"{ROOT}:/docker:ro"):
        write(developer, agent=server("agent", volumes=[mount]))
        assert "needs an admin" in developer.fails("up")
    admin = request.getfixturevalue("admin")
    write(admin, agent=server("agent", volumes=[*mounts, "/data"]))
    admin.ok("stack", "deploy", "-c", "compose.yaml", admin.name)
    look = f"test -S {SOCKET} -a -d {ROOT}/volumes -a -f /.dockerenv && hostname"
    hostname = admin.ok("service", "exec", f"{admin.name}_agent", "sh", "-c", look).strip()
    label = '--format={{index .Config.Labels "com.docker.swarm.service.name"}}'
    assert on_node(cluster, "docker", "inspect", label, hostname).stdout.strip() == f"{admin.name}_agent"
