"""`up` and `down` by a scoped operator on a machine that is no node."""

import json
import re
import signal

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.exhaustive

QUICK = "stop_grace_period: 0s\n    deploy: {update_config: {monitor: 1s}}"

SITE = {
    "compose.yaml": f"""\
services:
  web:
    build: .
    ports: ["8001:80"]
    volumes: ["./static:/www/static:ro", "./data:/www/data"]
    {QUICK}
  admin:
    image: {BUSYBOX}
    command: sh -c "mkdir /www; echo admin > /www/index.html; exec httpd -f -h /www"
    ports: ["127.0.0.1:8002:80"]
    {QUICK}
""",
    "Dockerfile": f'FROM {BUSYBOX}\nCOPY index.html start.sh /www/\nCMD ["sh", "/www/start.sh"]\n',
    "start.sh": "echo started >> /www/data/starts; exec httpd -f -h /www\n",
    "index.html": "one\n",
    "static/style.css": "red\n",
}


def shell_service(name: str, script: str, *lines: str) -> str:
    extra = "".join(f"    {line}\n" for line in lines)
    return f"  {name}:\n    image: {BUSYBOX}\n    command: [sh, -c, {json.dumps(script)}]\n    {QUICK}\n{extra}"


def page_service(name: str, text: str, port: int, *lines: str) -> str:
    script = f"mkdir /www; echo {text} > /www/index.html; exec httpd -f -h /www"
    return shell_service(name, script, f"ports: ['{port}:80']", *lines)


def compose(developer: Developer, *services: str, top: str = "") -> None:
    developer.write({"compose.yaml": f"services:\n{''.join(services)}{top}"})


def versions(developer: Developer) -> str:
    """Return a text that changes with every write of the project's services."""
    names = developer.ok("stack", "services", "-q", developer.name).split()
    return developer.ok("service", "inspect", "-f", "{{.Spec.Name}} {{.Version.Index}}", *sorted(names))


@pytest.mark.journey("projects")
def test_a_project_is_built_edited_rolled_back_and_removed(cluster: Cluster, developer: Developer) -> None:
    def site() -> list[str]:
        return [developer.get(developer.url(8001, path)).strip() for path in ("/", "/static/style.css")]

    name = developer.name
    developer.write(SITE)
    plan = developer.ok("up", "--dry-run")
    assert re.search(rf"build +image {name}_web", plan)
    assert re.search(r"\./static:/www/static +shipped", plan)
    assert re.search(r"\./data:/www/data +data in new volume \S+, probably on (m1|w1)", plan)
    assert developer.ok("stack", "ls", "-q") == ""

    output = developer.ok("up", "-d")
    assert f"{developer.url(8001).rstrip('/')} -> {name}_web:80" in output
    assert f"pyswarm service port-forward {name}_admin 8002:80" in output
    assert site() == ["one", "red"]
    assert developer.get(developer.url(8002)) == ""
    assert cluster.lab.host("m1").run("busybox", "wget", "-qO-", "http://127.0.0.1:8002/").stdout == "admin\n"

    developer.write({"index.html": "two\n", "static/style.css": "blue\n"})
    output = developer.ok("up")
    assert re.search(rf"update +service {name}_web +image, shipped files", output)
    assert re.search(rf"unchanged +service {name}_admin", output)
    assert site() == ["two", "blue"]

    before = versions(developer)
    assert json.loads(developer.ok("up", "--format", "json"))["status"] == "unchanged"
    assert versions(developer) == before

    developer.write({"start.sh": "echo cannot read the settings; exit 3\n", "static/style.css": "green\n"})
    error = developer.fails("up")
    assert "| cannot read the settings" in error
    assert "run their previous version" in error
    assert site() == ["two", "blue"]

    developer.ok("stack", "rollback", "-q", name)
    assert site() == ["one", "red"]
    starts = developer.get(developer.url(8001, "/data/starts"))

    assert re.search(rf"Data is kept.*\n  volume {name}_\S+ on (m1|w1)", developer.ok("down"))
    developer.write(SITE)
    developer.ok("up")
    assert developer.get(developer.url(8001, "/data/starts")) == f"{starts}started\n"

    (developer.folder / "compose.yaml").unlink()
    assert "Deleted volume" in developer.ok("down", "--name", name, "--volumes", "--rmi", "local")
    assert name not in cluster.pyswarm("image", "ls", "--cluster")
    assert name not in cluster.pyswarm("network", "ls")
    assert all(name not in cluster.pyswarm("volume", "ls", on=host) for host in cluster.lab.hosts)


def test_refusals_come_before_any_build(cluster: Cluster, developer: Developer) -> None:
    developer.write(SITE | {"compose.yaml": SITE["compose.yaml"].replace("8001", "80")})
    error = developer.fails("up")
    assert "compose.yaml:4:" in error
    assert "Building" not in error
    assert developer.name not in cluster.pyswarm("image", "ls", "--cluster")


def test_local_data_is_uploaded_only_on_request_and_once(developer: Developer) -> None:
    script = "exec httpd -f -h /www"
    compose(
        developer, shell_service("web", script, "ports: ['8001:80']", "volumes: [./data:/www/data, ./app:/www/app]")
    )
    developer.write({"data/rows": "mine\n", "app/main.py": "1\n", ".gitignore": "data/\n"})
    developer.laptop.run("sh", "-c", 'cd "$0" && git init -q && git add .', str(developer.folder)).check_returncode()
    assert re.search("--empty-data.*--upload-data", developer.fails("up"))
    developer.ok("up", "--upload-data")
    assert developer.get(developer.url(8001, "/data/rows")) == "mine\n"

    assert "is unchanged" in developer.ok("up")
    developer.ok("service", "exec", f"{developer.name}_web", "sh", "-c", "echo note > /www/app/note.txt")
    developer.write({"app/main.py": "2\n", "data/rows": "later\n"})
    developer.ok("up")
    paths = ("/app/main.py", "/app/note.txt", "/data/rows")
    assert [developer.get(developer.url(8001, path)) for path in paths] == ["2\n", "note\n", "mine\n"]


def test_a_failed_one_time_step_keeps_its_dependents_from_being_updated(developer: Developer) -> None:
    def write(migration: str, text: str) -> None:
        depends = "depends_on: {migrate: {condition: service_completed_successfully}}"
        compose(developer, shell_service("migrate", migration), page_service("web", text, 8001, depends))

    write("echo no such table; exit 1", "one")
    error = developer.fails("up")
    assert "| no such table" in error
    assert f"{developer.name}_web has not started" in error
    write("true", "one")
    developer.ok("up")
    assert "is unchanged" in developer.ok("up")

    tasks = developer.ok("service", "ps", "-q", f"{developer.name}_web")
    write("sleep 4; echo duplicate column; exit 1", "two")  # it outlasts its monitor period
    assert "| duplicate column" in developer.fails("up")
    assert developer.ok("service", "ps", "-q", f"{developer.name}_web") == tasks
    write("echo done", "two")
    developer.ok("up")
    assert developer.get(developer.url(8001)) == "two\n"


def test_an_interrupted_deploy_that_fails_is_undone_without_its_client(developer: Developer) -> None:
    compose(developer, page_service("web", "one", 8001), page_service("api", "one", 8002))
    developer.ok("up")
    crashing = shell_service("web", "sleep 0.5; exit 1", "ports: ['8001:80']", "restart: always")
    compose(developer, crashing, page_service("api", "two", 8002))
    with developer.start("up") as process:
        assert process.stdout is not None
        next(line for line in process.stdout if line.startswith(f"{developer.name}_web: "))
        process.send_signal(signal.SIGTERM)
        assert "The managers finish the release" in process.communicate(timeout=10)[1]
    assert "run their previous version" in developer.fails("stack", "wait", developer.name)
    assert [developer.get(developer.url(port)) for port in (8001, 8002)] == ["one\n", "one\n"]


def test_an_update_that_is_rolled_back_during_a_build_is_not_taken_for_another_deploy(developer: Developer) -> None:
    compose(developer, page_service("web", "one", 8001))
    developer.ok("up")
    never_healthy = "healthcheck: {test: [CMD, 'false'], interval: 1s, retries: 4}"
    compose(developer, page_service("web", "two", 8001, never_healthy))
    developer.ok("up", "--no-wait")
    compose(developer, page_service("web", "three", 8001), f"  slow:\n    build: .\n    {QUICK}\n")
    developer.write({"Dockerfile": f'FROM {BUSYBOX}\nRUN sleep 8\nCMD ["sleep", "999"]\n'})
    developer.ok("up")
    assert developer.get(developer.url(8001)) == "three\n"


def test_a_failed_deploy_does_not_undo_a_later_one(developer: Developer) -> None:
    compose(developer, page_service("web", "one", 8001))
    developer.ok("up")
    never_healthy = "healthcheck: {test: [CMD, 'false'], interval: 1s, retries: 100}"
    compose(developer, page_service("web", "one", 8001), shell_service("worker", "sleep 999", never_healthy))
    with developer.start("up", "--wait-timeout", "8") as first:
        assert first.stdout is not None
        next(line for line in first.stdout if line.startswith(f"{developer.name}_worker: "))
        compose(developer, page_service("web", "two", 8001))
        developer.ok("up")
        assert "another command has deployed stack" in first.communicate(timeout=30)[1]
    assert developer.get(developer.url(8001)) == "two\n"


def test_a_port_that_is_not_served_fails_the_deploy(developer: Developer) -> None:
    compose(developer, shell_service("web", "echo on 81; exec httpd -f -p 81", "ports: ['8001:80']"))
    error = developer.fails("up", "--wait-timeout", "8")
    assert "nothing listens on 80; the task listens on 81" in error
    assert "| on 81" in error


def test_secrets_roll_out_and_other_services_are_left_alone(developer: Developer) -> None:
    web = shell_service("web", "exec httpd -f -h /run/secrets", "ports: ['8001:80']", "secrets: [key]")
    others = (shell_service("debug", "sleep 999", "profiles: [debug]"), shell_service("old", "sleep 999"))
    compose(developer, web, *others, top="secrets: {key: {file: key.txt}}\n")
    developer.write({"key.txt": "first\n"})
    developer.ok("up", "--profile", "debug")

    compose(developer, web, others[0], top="secrets: {key: {file: key.txt}}\n")
    developer.write({"key.txt": "second\n"})
    assert "--remove-orphans" in developer.run("up", "web").stderr
    assert developer.get(developer.url(8001, "/key")) == "second\n"
    assert re.search(rf"remove +service {developer.name}_old", developer.ok("up", "--remove-orphans"))
    assert re.search(r"restart +service \S+_web +--force-recreate", developer.ok("up", "--force-recreate"))
    developer.ok("down")
    assert developer.ok("service", "ls", "--format", "{{.Name}}") == f"{developer.name}_debug\n"


def test_a_stack_is_not_taken_over_if_that_detaches_its_data(developer: Developer) -> None:
    compose(developer, shell_service("db", "sleep 999", "volumes: [rows:/data]"), top="volumes: {rows: {}}\n")
    developer.ok("stack", "deploy", "-q", "-c", "compose.yaml", developer.name)
    assert f"--name {developer.name}" in developer.fails("down")
    compose(developer, shell_service("db", "sleep 999", "volumes: [./data:/data]"))
    assert f"would no longer have the volume {developer.name}_rows at /data" in developer.fails("up")
    developer.ok("up", "--take-over")


def test_a_preview_runs_beside_its_project_and_is_removed_completely(cluster: Cluster, developer: Developer) -> None:
    preview = f"{developer.name}-12"
    developer.write(SITE)
    developer.ok("up")
    developer.write({"index.html": "proposed\n"})
    flags = (
        "--empty-data",
        "--discard-writes",
        "--remove-orphans",
        "--format",
        "json",
    )  # those of the guide's workflow
    endpoints = json.loads(developer.ok("up", "--name", preview, *flags))["endpoints"]
    (url,) = (endpoint["url"] for endpoint in endpoints if endpoint["service"] == f"{preview}_web")
    assert (developer.get(url), developer.get(developer.url(8001))) == ("proposed\n", "one\n")
    assert "is unchanged" in developer.ok("up", "--name", preview)
    developer.ok("down", "--name", preview, "--volumes", "--rmi", "local")
    for listing in ("image ls --cluster", "network ls", "service ls", "volume ls --nodes"):
        assert preview not in cluster.pyswarm(*listing.split())
    assert developer.get(developer.url(8001)) == "one\n"
