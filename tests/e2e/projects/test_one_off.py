"""`compose run` and `post_start`."""

import hashlib
import json
import os
import pty
import signal
import subprocess
import termios

import pytest
from lib.applications.awkward_app import IMAGE, awkward_stack
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster, daemon_pid
from lib.projects.project_lab import BUSYBOX, Developer
from lib.runtime.own_node import busybox_image

pytestmark = pytest.mark.exhaustive

SERVER = {
    "image": BUSYBOX,
    "command": "httpd -f -p 80 -h /etc",
    "stop_signal": "SIGKILL",
    "deploy": {"update_config": {"monitor": "1s"}},
}


def write_project(developer: Developer, **project: object) -> None:
    developer.write({"compose.yaml": json.dumps(project)})


def shell(developer: Developer, script: str) -> subprocess.CompletedProcess[str]:
    result = developer.laptop.run("sh", "-c", f'cd "$0" && {script}', str(developer.folder))
    print(f"$ {script}\n{result.stdout}{result.stderr}")
    return result


def jobs(developer: Developer) -> list[str]:
    return [name for name in developer.ok("service", "ls", "--format={{.Name}}").split() if "-run-" in name]


def test_a_command_has_the_services_settings_and_data_but_none_of_its_traffic(developer: Developer) -> None:
    web = SERVER | {
        "environment": {"MODE": "live"},
        "secrets": ["token"],
        "volumes": ["files:/files"],
        "ports": ["8000:80"],
        "depends_on": {"db": {"condition": "service_healthy"}},
        "healthcheck": {"test": "true", "interval": "1s"},
    }
    db = SERVER | {"healthcheck": {"test": "true", "interval": "1s"}}
    tool = {"image": BUSYBOX, "profiles": ["tools"], "entrypoint": ["echo", "tool"], "command": ["default"]}
    developer.write({"token": "first"})
    services = {"web": web, "db": db, "tool": tool}
    write_project(developer, services=services, volumes={"files": {}}, secrets={"token": {"file": "token"}})

    script = "echo $MODE $EXTRA $(cat /run/secrets/token) $PWD; wget -qO /files/page db/hostname; echo oh >&2; exit 3"
    result = developer.run("compose", "run", "--rm", "-e", "EXTRA={{x}}", "-w", "/tmp", "web", "sh", "-c", script)
    assert (result.returncode, result.stdout, result.stderr[-3:]) == (3, "live {{x}} first /tmp\n", "oh\n")
    assert developer.ok("compose", "run", "--rm", "tool") == "tool default\n"
    assert developer.ok("compose", "run", "--rm", "--entrypoint", "id -u", "-u", "7", "tool") == "7\n"
    assert developer.run("compose", "run", "--rm", "web", "missing").returncode == 127
    assert jobs(developer) == []

    developer.ok("up")
    assert developer.ok("service", "exec", f"{developer.name}_web", "ls", "/files") == "page\n"
    name = developer.ok("compose", "run", "-d", "web", "httpd", "-f", "-h", "/bin").strip()
    fetch = "for i in 1 2 3 4 5 6 7 8; do wget -qO /dev/null web/hostname || exit; done"
    developer.ok("compose", "run", "--rm", "web", "sh", "-c", fetch)
    result = developer.run("up", "--remove-orphans")
    assert ("is unchanged" in result.stdout, jobs(developer)) == (True, [name])
    developer.ok("compose", "stop", "db")
    developer.ok("compose", "run", "--rm", "web", "wget", "-qO-", "db/hostname")
    assert "already exists" in developer.fails("compose", "run", "--name", "db", "web", "true")
    assert "8000" in developer.fails("compose", "run", "--service-ports", "web", "true")
    developer.ok("down", "--volumes")
    assert jobs(developer) == []


def test_streams_and_signals_reach_a_command_beside_a_sidecar_and_an_exclusive_writer(
    cluster: Cluster, developer: Developer
) -> None:
    image = push_to_lab(cluster.lab, busybox_image(Volumes={"/state": {}}), "one-off:1")
    mount = {"type": "volume", "source": "data", "target": "/data", "x-exclusive": True}
    db = SERVER | {
        "image": image,
        "volumes": [mount],
        "sidecars": {"proxy": {"image": BUSYBOX, "command": "httpd -f -p 81 -h /etc", "stop_signal": "SIGKILL"}},
    }
    write_project(developer, services={"db": db}, volumes={"data": {}})
    developer.ok("up")

    dump = os.urandom(20_000_000)
    (developer.folder / "dump").write_bytes(dump)
    result = shell(developer, "pyswarm compose run --rm -T db cat < dump | (sleep 3; sha256sum)")
    assert result.stdout.split()[0] == hashlib.sha256(dump).hexdigest()
    assert "/data is read-only" in result.stderr
    developer.ok("compose", "run", "--rm", "db", "sh", "-c", "touch /state/own && ! touch /data/file")

    script = "trap 'echo interrupted; exit 5' INT; echo ready; sleep 99 & wait"
    with developer.start("compose", "run", "--rm", "db", "sh", "-c", script) as process:
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGINT)
        assert (process.communicate(timeout=30)[0], process.returncode) == ("interrupted\n", 5)


def test_a_command_writes_into_a_merged_folder_but_deploys_no_edits(developer: Developer) -> None:
    web = SERVER | {"build": ".", "volumes": ["./app:/app"], "working_dir": "/app"}
    del web["image"]

    def edit(version: str) -> None:
        developer.write({"Dockerfile": f"FROM {BUSYBOX}\nENV IMAGE={version}\n", "app/main.py": f"{version}\n"})

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        return developer.run("compose", "run", "--rm", *words, "sh", "-c", "echo $IMAGE $(cat *); echo new > out.py")

    write_project(developer, services={"web": web})
    edit("1")
    assert run("web").stdout == "1 1\n"
    edit("2")
    assert run("web").stdout == "2 2 new\n"
    developer.ok("up")
    result = run("web")
    assert (result.stdout, "not deployed yet" in result.stderr) == ("2 2 new\n", False)

    edit("3")
    write_project(developer, services={"web": web, "worker": web, "worker-tool": web | {"depends_on": ["worker"]}})
    result = run("web")
    assert (result.stdout, "edits in ./app are not deployed yet" in result.stderr) == ("2 2 new\n", True)
    assert run("--build", "web").stdout == run("worker-tool").stdout == "3 2 new\n"
    developer.ok("up", "web")
    assert run("web").stdout == "3 3 new\n"


def test_a_command_creates_a_host_folder_where_its_service_then_finds_it(
    cluster: Cluster, developer: Developer
) -> None:
    credentials = cluster.pyswarm("user", "create", f"admin-{developer.name}", "--role=admin", "--credentials")
    developer.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()
    folder = f"/run/{developer.name}/files"
    write_project(developer, services={"web": SERVER | {"volumes": [f"{folder}:/files"]}})
    script = "echo x >> /files/runs; wc -l < /files/runs"
    assert [developer.ok("compose", "run", "web", "sh", "-c", script) for _ in range(2)] == ["1\n", "2\n"]
    developer.ok("up")
    assert developer.ok("service", "exec", f"{developer.name}_web", "sh", "-c", script) == "3\n"
    assert developer.ok("compose", "run", "--rm", "web", "sh", "-c", script) == "4\n"


def test_a_terminal_has_its_size_from_the_start_and_passes_ctrl_c_on(cluster: Cluster, developer: Developer) -> None:
    write_project(developer, services={"web": SERVER})
    master, slave = pty.openpty()
    termios.tcsetwinsize(slave, (30, 100))
    script = "trap 'exit 6' INT; stty size; read line; echo got $line; sleep 99"
    words = cluster.lab.switch.command("pyswarm", "compose", "run", "--rm", "web", "sh", "-c", script)
    streams = {"stdin": slave, "stdout": slave, "stderr": slave}
    with (
        open(master, "r+b", buffering=0) as terminal,
        subprocess.Popen(words, cwd=developer.folder, env=developer.laptop.environment, **streams) as process,
    ):
        os.close(slave)
        for expected, answer in ((b"30 100", b"this\r"), (b"got this", b"\x03")):
            while expected not in (line := terminal.readline()):
                print(line)
            terminal.write(answer)
        assert process.wait(30) == 6


def test_a_killed_client_leaves_nothing_and_a_viewer_is_refused(cluster: Cluster, developer: Developer) -> None:
    write_project(developer, services={"web": SERVER})
    with developer.start("compose", "run", "--rm", "web", "sh", "-c", "echo ready; sleep 999") as process:
        assert process.stdout.readline() == "ready\n"
        process.kill()
    (name,) = jobs(developer)
    cluster.until(lambda: "client has been gone" in developer.ok("service", "ps", "--no-trunc", name), "the stop", 90)
    assert name not in cluster.pyswarm("alerts")
    cluster.until(lambda: not jobs(developer), "the job to be removed", 90)

    credentials = cluster.pyswarm("user", "create", f"viewer-{developer.name}", "--role=viewer", "--credentials")
    words = ("pyswarm", "compose", "-f", str(developer.folder / "compose.yaml"), "run", "web", "true")
    error = developer.laptop.run(*words, PYSWARM_CREDENTIALS=credentials.strip())
    assert (error.returncode, "operator" in error.stderr) == (1, True)


def test_hooks_run_once_in_order_and_a_failing_one_undoes_the_deploy(cluster: Cluster, developer: Developer) -> None:
    def write(*hooks: object) -> None:
        placement = {
            "deploy": {"placement": {"constraints": ["node.hostname==w1"]}, "update_config": {"monitor": "1s"}}
        }
        write_project(developer, services={"web": SERVER | placement | {"post_start": hooks}})

    def log() -> str:
        return developer.run("service", "exec", f"{developer.name}_web", "cat", "/tmp/log").stdout

    write(
        {
            "command": "sh -c 'echo $$(id -u) $$PWD $$A >> /tmp/log'",
            "user": "0",
            "working_dir": "/etc",
            "environment": ["A=b"],
        },
        {"command": ["sh", "-c", "echo slow >> /tmp/log; sleep 8"]},
        {"command": ["sh", "-c", "echo last >> /tmp/log"]},
    )
    developer.ok("up", "--no-wait")
    cluster.until(lambda: "slow" in log(), "the second hook to run")
    worker = cluster.lab.host("w1")
    worker.run("kill", "-9", str(daemon_pid(worker, "pyswarm-worker")))
    cluster.until(lambda: "last" in log(), "the last hook to run")
    developer.ok("up")
    assert log() == "0 /etc b\nslow\nlast\n"

    write({"command": ["sh", "-c", "echo no such table >&2; exit 4"]})
    assert "post_start hook 1 exited with status 4; its output: no such table" in developer.fails("up")
    write({"command": "true", "privileged": True})
    assert "needs an admin" in developer.fails("up")


@pytest.mark.timeout(400)
def test_a_dump_goes_into_postgresql_and_comes_out_again(cluster: Cluster, developer: Developer) -> None:
    image = push_to_lab(cluster.lab, debian_image(IMAGE), "awkward:1")
    stack = awkward_stack(image, key_file=developer.folder / "key.txt", ports=[])
    psql = "psql -XAtq -v ON_ERROR_STOP=1 -h db -U postgres"
    hook = "until pg_isready -qh 127.0.0.1; do sleep 0.2; done; psql -h 127.0.0.1 -c 'create table seeded ()'"
    stack["services"]["db"] |= {"post_start": [{"command": ["sh", "-c", hook]}]}
    rows = "".join(f"{number}\n" for number in range(300_000))
    developer.write({"key.txt": "key", "dump.sql": f"copy orders from stdin;\n{rows}\\.\n"})
    write_project(developer, **stack)

    assert shell(developer, f"pyswarm compose run --rm --entrypoint '{psql}' web < dump.sql").returncode == 0
    assert not shell(developer, f"pyswarm compose run db {psql} -c 'table orders' -c 'table seeded' > out").returncode
    assert (developer.folder / "out").read_text() == rows
    assert shell(developer, f"pyswarm compose run --rm db {psql} -c 'table orders' | head -1").stdout == "0\n"
    assert len(jobs(developer)) == 1


def test_a_command_that_cannot_start_says_why_and_is_removed(developer: Developer) -> None:
    step = {"image": BUSYBOX, "command": "false"}
    services = {
        "step": step,
        "after": SERVER | {"depends_on": {"step": {"condition": "service_completed_successfully"}}},
        "nowhere": SERVER | {"deploy": {"placement": {"constraints": ["node.labels.gpu==yes"]}}},
        "hooked": SERVER | {"post_start": [{"command": "missing"}]},
        "beside": SERVER | {"sidecars": {"proxy": {"image": BUSYBOX, "command": "missing"}}},
    }
    write_project(developer, services=services)
    assert "step was given up" in developer.fails("compose", "run", "after", "true")
    assert "no suitable node" in developer.fails("compose", "run", "nowhere", "true")
    assert "post_start hook 1" in developer.run("compose", "run", "--rm", "hooked", "sleep", "99").stderr
    assert "proxy" in developer.fails("compose", "run", "beside", "true")
    assert "missing" in developer.fails("compose", "run", "-d", "--no-deps", "after", "missing")
    assert jobs(developer) == []


def test_ports_and_names_are_given_on_request(cluster: Cluster, developer: Developer) -> None:
    write_project(developer, services={"web": SERVER | {"ports": ["8000:80"]}, "client": SERVER})
    developer.ok("compose", "run", "-d", "--service-ports", "--use-aliases", "web")
    cluster.until(lambda: bool(developer.get(developer.url(8000, "/hostname"))), "the published port")
    developer.ok("compose", "run", "--rm", "client", "wget", "-qO-", "web/hostname")
