"""The verbs of `pyswarm compose`, as a scoped operator uses them through a context."""

import json
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from lib.applications.awkward_app import IMAGE, PORT, awkward_stack
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster, daemon_pid
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(500)]

IN_TERMINAL = f"{sys.executable} -c 'import pty, sys; pty.spawn(sys.argv[1:])'"
LONG = "a.service-with-a-name-that-is-much-too-long-for-a-single-label"


def service(word: str, *, port: int = 80, **keys: Any) -> dict[str, Any]:
    """A service that says `word`, and is healthy at once."""
    command = ["sh", "-c", f"echo {word}; echo {word}-error >&2; exec httpd -f -p {port}"]
    check = {"test": ["CMD", "true"], "interval": "1s"}
    return {"image": BUSYBOX, "command": command, "init": True, "healthcheck": check, **keys}


def up(developer: Developer, services: dict[str, Any], *options: str, **top: Any) -> str:
    developer.write({"compose.yaml": json.dumps({"services": services, **top})})
    return developer.ok("compose", "up", "-d", *options)


def containers(developer: Developer, *options: str) -> list[dict[str, Any]]:
    return list(map(json.loads, developer.ok("compose", "ps", "--format", "json", *options).splitlines()))


def shell(developer: Developer, script: str) -> subprocess.CompletedProcess[str]:
    return developer.laptop.run("sh", "-c", f"cd {shlex.quote(str(developer.folder))} && {script}")


@contextmanager
def in_background(developer: Developer, arguments: str, log: Path) -> Iterator[None]:
    """Run a command with its output in `log`. It must end quietly on Ctrl-C."""
    log.touch()
    script = f'cd "$0" && exec env --default-signal pyswarm {arguments} < /dev/null >> "$1" 2>&1'
    with developer.laptop.popen("sh", "-c", script, str(developer.folder), str(log)) as process:
        try:
            yield
            before = log.read_text()
            process.send_signal(signal.SIGINT)
            assert (process.wait(20), log.read_text().strip()) == (130, before.strip())
        finally:
            process.kill()
            print(log.read_text())


def test_ps_logs_exec_and_cp_find_replicas_sidecars_and_long_names(cluster: Cluster, developer: Developer) -> None:
    services = {
        "web": service("hello", ports=["8000:80"], scale=2),
        "vpn": service("tunnel", environment={"WHO": "vpn"}),
        "guest": service("inside", port=81, network_mode="service:vpn", environment={"WHO": "guest"}),
        LONG: service("long"),
        "step": {"image": BUSYBOX, "command": "echo done"},
    }
    developer.write({".env": "TOKEN=from-dot-env\n", "note.txt": "note"})
    up(developer, services)
    name, running = developer.name, [LONG, "guest", "vpn", "web"]
    assert "(healthy)" in developer.ok("compose", "ps")
    assert developer.ok("compose", "ps", "--services").split() == running
    assert developer.ok("compose", "-p", name, "ps", "--services").split() == running
    assert [(c["Service"], c["ExitCode"]) for c in containers(developer, "--status", "exited")] == [("step", 0)]
    assert containers(developer, "web")[0]["Publishers"][0]["PublishedPort"] == 8000
    assert json.loads(developer.ok("compose", "ls", "--format", "json"))[0]["Status"] == "running(4)"
    assert "Did you mean web?" in developer.fails("compose", "logs", "wbe")
    for words in (("logs", "web"), ("ps", "web"), ("exec", "web", "true"), ("scale", "web=1"), ("rm", "web")):
        assert f"Did you mean {name}_web?" in developer.fails("service", *words)

    assert sorted(developer.ok("compose", "logs", "guest", "step").splitlines()) == [
        "guest-1  | inside",
        "guest-1  | inside-error",
        "step-1   | done",
    ]
    assert "web-1" not in developer.ok("compose", "logs", "--index", "2", "web")
    assert "long" in developer.ok("compose", "-p", name, "logs", "--no-log-prefix", LONG).split()
    assert shell(developer, "pyswarm compose logs -f | true").stderr == ""

    for key in ("vpn", "guest"):
        assert developer.ok("compose", "-p", name, "exec", key, "sh", "-c", "echo $WHO") == f"{key}\n"
    result = shell(developer, "echo in | pyswarm compose exec -T -e TOKEN web sh -c 'cat; echo $TOKEN; exit 7'")
    assert (result.returncode, result.stdout, "task" in result.stderr) == (7, "in\nfrom-dot-env\n", False)
    assert "/dev/pts/" in shell(developer, f"{IN_TERMINAL} pyswarm compose exec web tty").stdout
    assert "not a tty" in shell(developer, f"{IN_TERMINAL} pyswarm compose exec -T web tty").stdout
    assert "is not running container #3" in developer.fails("compose", "exec", "--index", "3", "web", "true")
    developer.ok("compose", "cp", "note.txt", "web:/copy.txt")
    for task_id in developer.ok("compose", "ps", "-q", "web").split():
        assert developer.ok("exec", task_id, "cat", "/copy.txt") == "note"
    developer.ok("compose", "cp", "--index", "2", "web:/copy.txt", "back.txt")
    assert (developer.folder / "back.txt").read_text() == "note"

    log = developer.folder.parent / "log"
    with in_background(developer, "compose logs -f --tail 1", log):
        cluster.until(lambda: "web-2" in log.read_text(), "the first lines")
        developer.ok("service", "scale", f"{name}_web=3")
        cluster.until(lambda: "| hello" in log.read_text().partition("web-3")[2], "the new task's lines")
        services["web"]["scale"], services["added"] = 4, service("late")
        del services["step"]
        up(developer, services, "--remove-orphans", "--overwrite-hand-changes")
        cluster.until(lambda: "| late-error" in log.read_text(), "the new service's lines")
        cluster.until(lambda: "| hello-error" in log.read_text().partition("web-4")[2], "lines after a removal")

    viewer = cluster.pyswarm("user", "create", f"viewer-{name}", "--role=viewer", "--credentials").strip()
    for words in (("stop",), ("pause", "web"), ("rm", "-sf"), ("restart", "web"), ("exec", "web", "true")):
        assert "viewer" in developer.laptop.fails("compose", "-p", name, *words, PYSWARM_CREDENTIALS=viewer)
    assert len(containers(developer, "web")) == 4


def test_stop_start_and_restart_keep_counts_data_and_the_rollback_target(developer: Developer) -> None:
    autoscale = {"autoscale": {"min": 2, "max": 3, "cpu": "0.5"}}
    services = {
        "web": service("one", depends_on={"db": {"condition": "service_healthy", "restart": True}}),
        "db": service("db", volumes=["data:/data"]),
        "agent": service("agent", deploy={"mode": "global"}),
        "scaled": service("scaled", deploy=autoscale),
    }
    name = developer.name
    up(developer, services, volumes={"data": {}})
    services["web"]["environment"] = {"VERSION": "2"}
    up(developer, services, volumes={"data": {}})
    developer.ok("compose", "exec", "db", "sh", "-c", "echo kept > /data/file")
    developer.ok("service", "scale", f"{name}_web=2")
    before = [(c["Name"], c["State"]) for c in containers(developer)]

    assert "stop_grace_period" in developer.fails("compose", "stop", "-t", "600")
    assert "stop_grace_period" in developer.fails("compose", "down", "-t", "600")
    output = developer.ok("compose", "stop", "-t", "1")
    assert output.index(f"{name}_web") < output.index(f"{name}_db")
    assert (containers(developer), developer.ok("compose", "ls", "-q")) == ([], "")
    assert {c["State"] for c in containers(developer, "-a")} == {"exited"}
    assert "| db" in developer.ok("compose", "logs", "db")
    developer.ok("service", "ls")
    developer.laptop.ok("compose", "-p", name, "start")
    assert [(c["Name"], c["State"]) for c in containers(developer)] == before
    assert developer.ok("compose", "exec", "db", "cat", "/data/file") == "kept\n"

    developer.ok("compose", "stop")
    assert "it is stopped" in developer.ok("compose", "up")
    developer.ok("compose", "stop", "db")
    developer.ok("compose", "up", "--no-recreate")
    assert developer.ok("compose", "ps", "--services").split() == sorted(services)

    ids = {c["ID"]: c["Service"] for c in containers(developer)}
    text = (developer.folder / "compose.yaml").read_text()
    developer.write({"compose.yaml": text.replace('"VERSION": "2"', '"VERSION": "3"')})
    developer.ok("compose", "restart", "db")
    assert {c["Service"] for c in containers(developer) if c["ID"] not in ids} == {"db", "web"}
    assert developer.ok("compose", "exec", "web", "sh", "-c", "echo $VERSION") == "2\n"
    developer.write({"compose.yaml": text})
    assert "is unchanged" in developer.ok("compose", "up")
    developer.ok("stack", "rollback", name)
    assert developer.ok("compose", "exec", "web", "sh", "-c", "echo $VERSION") == "\n"


def test_a_stopped_project_keeps_its_folder_and_gets_edits_only_from_up(developer: Developer) -> None:
    developer.write({"config/settings": "one"})
    up(developer, {"web": service("web", volumes=["./config:/config"])})
    developer.ok("compose", "run", "web", "sh", "-c", "echo written > /config/state")
    assert [(c["Service"], c["State"]) for c in containers(developer, "-a")] == [("web", "running"), ("web", "exited")]
    developer.write({"config/settings": "two"})
    for verbs, settings in ((("restart",), "one"), (("stop", "start"), "one"), (("stop", "up"), "two")):
        for verb in verbs:
            developer.ok("compose", verb)
        assert (
            developer.ok("compose", "exec", "web", "cat", "/config/state", "/config/settings") == f"written\n{settings}"
        )


def test_a_restart_or_start_that_does_not_work_fails(developer: Developer) -> None:
    command = ["sh", "-c", "sleep 1; test -e /data/broken && echo corrupt && exit 3; exec httpd -f"]
    web = {"image": BUSYBOX, "command": command, "init": True, "volumes": ["data:/data"]}
    up(developer, {"web": web}, volumes={"data": {}})
    developer.ok("compose", "exec", "web", "touch", "/data/broken")
    assert "exit (3)" in developer.fails("compose", "restart")
    developer.ok("compose", "stop")
    assert "exit (3)" in developer.fails("compose", "start")
    developer.ok("compose", "ps", "-a")


def test_the_awkward_application_serves_after_each_verb(cluster: Cluster, developer: Developer) -> None:
    image = push_to_lab(cluster.lab, debian_image(IMAGE), "awkward:1")
    developer.write({"key.txt": "key"})
    stack = awkward_stack(image, key_file=developer.folder / "key.txt", ports=[f"8001:{PORT}"])
    up(developer, stack.pop("services"), **stack)
    step = developer.ok("compose", "ps", "-aq", "migrate", "nightly")
    for verb in ("start", "up", "restart"):
        if verb != "restart":
            developer.ok("compose", "stop")
            assert (containers(developer), developer.get(developer.url(8001))) == ([], "")
        developer.ok("compose", verb)
        assert developer.get(developer.url(8001)).strip() == "v1 key"
    assert developer.ok("compose", "ps", "-aq", "migrate", "nightly") == step
    assert "is unchanged" in developer.ok("compose", "up")


def test_the_next_up_deploys_what_pull_and_build_have_prepared(cluster: Cluster, developer: Developer) -> None:
    def push(version: str) -> str:
        return push_to_lab(cluster.lab, busybox_image(Env=["PATH=/bin", f"VERSION={version}"]), "moving:1")

    def versions() -> list[str]:
        return [developer.ok("compose", "exec", key, "sh", "-c", "echo $VERSION").strip() for key in services]

    developer.write({"app/Dockerfile": f"FROM {BUSYBOX}\nARG V=1\nENV VERSION=$V\n"})
    services = {"pulled": service("a", image=push("1")), "built": service("b", image="app", build="app")}
    up(developer, services)
    push("2")
    assert "is unchanged" in developer.ok("compose", "up")
    ids = developer.ok("compose", "ps", "-q")
    developer.ok("compose", "pull")
    developer.ok("compose", "build", "--build-arg", "V=2")
    assert developer.ok("compose", "ps", "-q") == ids
    push("3")
    assert "Building" not in developer.run("compose", "up").stderr
    assert versions() == ["2", "2"]
    developer.ok("compose", "up", "--pull", "always", "pulled")
    assert "is unchanged" in developer.ok("compose", "up")
    developer.ok("compose", "build")
    developer.ok("compose", "up")
    assert versions() == ["3", "1"]
    developer.ok("compose", "build", "-q")
    assert "is up to date" in developer.run("compose", "pull").stderr
    assert "is unchanged" in developer.ok("compose", "up")

    services["pulled"]["image"] += "-missing"
    developer.write({"compose.yaml": json.dumps({"services": services})})
    assert "failed to pull" in developer.fails("compose", "pull")
    developer.ok("compose", "pull", "--ignore-pull-failures")


def test_watch_deploys_edits_survives_mistakes_and_ignores_its_own_log(cluster: Cluster, developer: Developer) -> None:
    web = service("", command="httpd -f -h /site", ports=["8002:80"], volumes=[".:/site:ro"])
    text = json.dumps({"services": {"web": web}})
    developer.write({"compose.yaml": text, "index.html": "one"})
    log = developer.folder / "watch.log"

    def wait_for(page: str) -> None:
        cluster.until(lambda: developer.get(developer.url(8002)) == page, f"the page {page}")
        sizes: list[int] = []

        def is_idle() -> bool:
            sizes.append(len(log.read_text()))
            return sizes[-20:].count(sizes[-1]) == 20 and log.read_text().endswith("to stop.\n")

        cluster.until(is_idle, "watch to become idle")

    with in_background(developer, "compose watch", log):
        wait_for("one")
        developer.write({"compose.yaml": text[:20]})
        cluster.until(lambda: "Error: compose.yaml" in log.read_text(), "the error")
        developer.write({"compose.yaml": text.replace("httpd -f", "false")})
        cluster.until(lambda: "run their previous version" in log.read_text(), "the failed deploy")
        developer.write({"compose.yaml": text, "index.html": "two"})
        wait_for("two")
    assert not [line for line in log.read_text().splitlines() if line.startswith("Changed:") and "watch.log" in line]


def test_a_pause_outlasts_the_agent_and_ends_with_a_restart(cluster: Cluster, developer: Developer) -> None:
    on_worker = {"placement": {"constraints": ["node.role==worker"]}}
    web = service("web", ports=["8000:80"], deploy=on_worker, command="sh -c 'echo hi > index.html; exec httpd -f'")
    up(developer, {"web": web})
    (before,), worker = containers(developer), cluster.lab.host("w1")
    developer.ok("compose", "pause")
    worker.run("kill", "-KILL", str(daemon_pid(worker, "pyswarm-worker")))
    assert developer.get(developer.url(8000)) == ""
    cluster.until(lambda: developer.run("service", "top", f"{developer.name}_web").returncode == 0, "the new agent")
    assert containers(developer)[0]["Status"].endswith("(Paused)")
    assert "compose unpause" in developer.fails("compose", "start")
    developer.ok("compose", "unpause")
    cluster.until(lambda: developer.get(developer.url(8000)) == "hi\n", "a response")
    assert [(c["ID"], c["State"]) for c in containers(developer)] == [(before["ID"], "running")]
    worker.run("pyswarm", "pause", worker.run("pyswarm", "ps", "-q", "-f", f"name={developer.name}_web").stdout.strip())
    cluster.until(lambda: containers(developer)[0]["Status"].endswith("(Paused)"), "the report of the node's pause")
    developer.ok("compose", "restart")
    assert [c["State"] for c in containers(developer)] == ["running"]


def test_wait_gives_the_status_and_rm_keeps_the_data(developer: Developer) -> None:
    tests = service("", command="sh -c 'until test -e /go; do sleep 1; done; sleep 3; exit 6'", restart="no")
    services = {"db": service("db", volumes=["/data"]), "tests": tests, "step": {"image": BUSYBOX, "command": "true"}}
    up(developer, services)
    assert developer.ok("compose", "wait", "step") == 'container "step-1" exited with status code 0\n'
    developer.ok("compose", "exec", "tests", "touch", "/go")
    assert developer.run("compose", "wait", "step", "tests").returncode == 6
    assert "--force" in developer.fails("compose", "rm")
    developer.ok("compose", "rm", "-f")
    assert [c["Service"] for c in containers(developer, "-a")] == ["db"]
    assert "no container" in developer.fails("compose", "wait", "tests")
    developer.ok("compose", "exec", "db", "touch", "/data/row")
    for options, expected in (((), "row\n"), (("-V",), "")):
        assert "up -V" in developer.run("compose", "rm", "-sfv", "db").stderr
        up(developer, services, *options, "db", "step")
        assert developer.ok("compose", "exec", "db", "ls", "/data") == expected
    developer.ok("compose", "wait", "--down-project", "step")
    assert developer.ok("stack", "ls", "-q") == ""


def test_restart_and_start_name_the_services_whose_edits_need_up(developer: Developer) -> None:
    services = {
        "a": service("a", volumes=["./a.conf:/a.conf:ro"]),
        "b": service("b", volumes=["./conf:/conf"]),
        "c": service("c", secrets=["key"]),
        "d": service("d"),
    }
    files = ("a.conf", "conf/b.conf", "key.txt")
    developer.write(dict.fromkeys(files, "old"))
    up(developer, services, secrets={"key": {"file": "key.txt"}})
    assert "Warning" not in developer.run("compose", "restart").stderr
    developer.write(dict.fromkeys(files, "new"))
    assert "`pyswarm compose up a b c`" in developer.run("compose", "restart").stderr
    developer.ok("compose", "stop", "a")
    assert "`pyswarm compose up a`" in developer.run("compose", "start").stderr
    (developer.folder / "key.txt").unlink()
    result = developer.run("compose", "restart", "c")
    assert (result.returncode, "failed to compare" in result.stderr) == (0, True)


def test_variables_unset_the_images_and_decide_on_orphans(developer: Developer) -> None:
    developer.write({"Dockerfile": f"FROM {BUSYBOX}\nENV GONE=image KEPT=image\n"})
    web = service("web", image="r.test/web", build=".", environment=["GONE"])
    up(developer, {"web": web, "old": service("old")})
    assert developer.ok("compose", "exec", "web", "sh", "-c", "echo ${GONE-unset} $KEPT") == "unset image\n"
    developer.write({".env": "COMPOSE_REMOVE_ORPHANS=true\n"})
    for options, expected in ((("--remove-orphans=false",), ["old", "web"]), ((), ["web"])):
        up(developer, {"web": web}, *options)
        assert [c["Service"] for c in containers(developer)] == expected


def test_watch_names_a_synced_file_that_it_cannot_deliver(
    cluster: Cluster, developer: Developer, tmp_path: Path
) -> None:
    web = service("web", develop={"watch": [{"path": "src", "action": "sync", "target": "/src"}]})
    developer.write({"compose.yaml": json.dumps({"services": {"web": web}}), "src/a": ""})
    log = tmp_path / "watch.log"
    with in_background(developer, "compose watch", log):
        cluster.until(lambda: "Watching" in log.read_text().partition("not deliver src/a to web")[2], "a warning")
        developer.write({"src/b": ""})
        cluster.until(lambda: "Watching" in log.read_text().partition("not deliver src/b to web")[2], "another")
