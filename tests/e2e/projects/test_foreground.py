"""`up --exit-code-from` and its relatives, as a CI script with an operator's credentials uses them."""

import json
import signal
from typing import Any

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]

MIGRATED = {"migrate": {"condition": "service_completed_successfully"}}


def script(text: str, **keys: Any) -> dict[str, Any]:
    return {"image": BUSYBOX, "command": ["sh", "-c", text], "init": True, **keys}


def server(page: str) -> dict[str, Any]:
    check = {"test": "wget -qO- 127.0.0.1", "interval": "1s", "start_period": "60s", "start_interval": "1s"}
    return script(f"sleep 1; echo {page} > /index.html; echo serving; exec httpd -f -h /", healthcheck=check)


def write(developer: Developer, **services: Any) -> None:
    developer.write({"compose.yaml": json.dumps({"services": services})})


def up(developer: Developer, *options: str) -> tuple[int, str]:
    result = developer.run("compose", "up", *options)
    return result.returncode, result.stdout + result.stderr


def running(developer: Developer) -> list[str]:
    return developer.ok("compose", "ps", "--services").split()


def test_each_run_migrates_and_tests_the_new_version_once_and_stops(developer: Developer) -> None:
    def version(page: str, code: int) -> None:
        needs = {"web": {"condition": "service_healthy"}}
        tests = script(f"echo got $$(wget -qO- web); exit {code}", depends_on=needs | MIGRATED)
        write(developer, web=server(page), migrate=script("sleep 1; echo migrated", depends_on=needs), tests=tests)

    version("old", 0)
    developer.ok("up", "web")
    for page, code in (("one", 0), ("one", 0), ("two", 3), ("two", 3), ("three", 0)):
        version(page, code)
        status, output = up(developer, "--exit-code-from", "tests")
        lines = [line.partition("| ")[2] for line in output.splitlines() if "| " in line]
        assert (status, lines, running(developer)) == (code, ["serving", "migrated", f"got {page}"], [])
        assert f"tests-1 exited with code {code}\nAborting" in output
    developer.ok("up")
    assert running(developer) == ["web"]


def test_named_tests_show_all_their_output_and_leave_a_running_dependency_alone(developer: Developer) -> None:
    write(developer, web=server("one"), tests=script("seq 20000; exit 7", depends_on=["web"]))
    developer.ok("up", "web")
    before = developer.ok("compose", "ps", "-q")
    for options in ((), ("--no-recreate",)):
        status, output = up(developer, "--abort-on-container-exit", "--no-log-prefix", *options, "tests")
        assert (status, sum(map(str.isdecimal, output.splitlines()))) == (7, 20000)
        assert (output.count("exited with code"), "incomplete" in output) == (1, False)
        assert developer.ok("compose", "ps", "-q") == before


def test_which_exit_ends_the_run_and_gives_the_status(developer: Developer) -> None:
    write(developer, idle=script("exec sleep 600"), good=script("sleep 2"), bad=script("sleep 8; exit 111"))
    assert up(developer, "--abort-on-container-exit", "--menu=false")[0] == 0
    assert up(developer, "--abort-on-container-failure")[0] == 111
    assert up(developer, "--exit-code-from", "idle")[0] == 143
    assert up(developer, "--abort-on-container-failure", "good")[0] == 0
    assert running(developer) == []


def test_tests_that_cannot_start_fail_with_the_cause(developer: Developer) -> None:
    write(developer, migrate=script("echo no table; exit 4"), tests=script("echo tested", depends_on=MIGRATED))
    for named in ((), ("tests",)):
        status, output = up(developer, "--exit-code-from", "tests", *named)
        assert (status, "| no table" in output, "| tested" in output) == (1, True, False)
    write(developer, tests={"image": BUSYBOX, "command": "no-such-program"})
    status, output = up(developer, "--exit-code-from", "tests", "--remove-orphans")
    assert status != 0
    assert "no-such-program" in output.partition("exited with code")[2]


def test_a_job_with_a_setup_step_runs_again(developer: Developer) -> None:
    setup = [{"command": ["echo", "prepared"]}]
    write(developer, tests=script("echo tested; exit 2", pre_start=setup, deploy={"mode": "replicated-job"}))
    for _ in range(2):
        status, output = up(developer, "--exit-code-from", "tests")
        assert (status, output.count("| prepared"), output.count("| tested")) == (2, 1, 1)
        assert "incomplete" not in output


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_stops_the_services_even_if_that_takes_long(developer: Developer, number: int) -> None:
    tests = script("trap '' TERM; echo testing; sleep 600", depends_on=["web"], stop_grace_period="4s")
    write(developer, web=server("one"), tests=tests)
    command = 'cd "$0" && exec env --default-signal pyswarm up --exit-code-from tests < /dev/null'
    with developer.laptop.popen("sh", "-c", command, str(developer.folder)) as process:
        try:
            assert any("| testing" in line for line in process.stdout)
            process.send_signal(number)
            assert process.wait(90) == 128 + number
        finally:
            process.kill()
    assert running(developer) == []


@pytest.mark.parametrize("event", ["down", "node loss"])
def test_tests_that_vanish_end_the_run_with_an_error(cluster: Cluster, developer: Developer, event: str) -> None:
    on_worker = {"placement": {"constraints": ["node.role==worker"]}}
    write(developer, tests=script("trap 'exit 0' TERM; echo testing >&2; sleep 600 & wait", deploy=on_worker))
    with developer.start("up", "--exit-code-from", "tests") as process:
        try:
            assert any("| testing" in line for line in process.stderr)
            if event == "down":
                developer.ok("down")
            else:
                cluster.lab.kill("w1")
            assert process.wait(120) == 1
            assert ("another command" if event == "down" else "is down") in process.stderr.read()
        finally:
            process.kill()
            cluster.recover()


def test_a_viewers_run_is_refused_and_stops_nothing(cluster: Cluster, developer: Developer) -> None:
    write(developer, web=server("one"), tests=script("true"))
    developer.ok("up", "web")
    viewer = cluster.pyswarm("user", "create", f"viewer-{developer.name}", "--role=viewer", "--credentials").strip()
    words = ("up", "-f", str(developer.folder / "compose.yaml"), "--exit-code-from", "tests")
    error = developer.laptop.fails(*words, PYSWARM_CREDENTIALS=viewer)
    assert ("viewer" in error, "compose stop" in error, running(developer)) == (True, False, ["web"])


def test_wait_never_passes_off_the_previous_tests_as_the_new_ones(developer: Developer) -> None:
    write(developer, tests=script("exit 0"))
    developer.ok("up")
    assert "previous version" not in developer.run("compose", "wait", "tests").stderr
    write(developer, tests=script("exit 4"))
    developer.fails("up")
    assert developer.run("compose", "wait", "tests").returncode == 4  # the undo runs no job again

    developer.ok("service", "rollback", "-d", f"{developer.name}_tests")
    assert "previous version" in developer.fails("compose", "wait", "tests")
