"""Under default settings, work is done when it should be, and once."""

import json
import time
from typing import Any

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(400)]


def script(text: str, **keys: Any) -> dict[str, Any]:
    return {"image": BUSYBOX, "command": ["sh", "-c", text], "init": True, **keys}


def write(developer: Developer, **services: Any) -> None:
    developer.write({"compose.yaml": json.dumps({"services": services})})


def logs(developer: Developer, key: str) -> str:
    return developer.ok("service", "logs", "--raw", f"{developer.name}_{key}")


def test_a_nightly_job_runs_only_on_request_and_never_twice_at_once(developer: Developer, cluster: Cluster) -> None:
    name = f"{developer.name}_report"
    deploy = {"mode": "replicated-job", "schedule": {"cron": "0 3 29 2 *"}}
    write(developer, report=script("echo begun; sleep 40", deploy=deploy))
    developer.ok("up")
    developer.ok("up", "--force-recreate")
    assert not developer.ok("service", "ps", "-q", name)

    cluster.pyswarm("node", "update", "--availability", "pause", "m1")
    developer.ok("service", "update", "--force", name)
    cluster.until(lambda: "begun" in logs(developer, "report"), "the run to begin")
    cluster.pyswarm("node", "update", "--availability", "active", "m1")
    assert "run 1 of job" in developer.fails("service", "update", "--force", name)

    cluster.lab.host("w1").partition()
    try:
        cluster.until(lambda: "may still run on node w1" in developer.run("why", name).stdout, "the run to wait", 60)
    finally:
        cluster.lab.host("w1").heal()
    cluster.until(lambda: "run 1 complete" in developer.run("why", name).stdout, "the run to complete", 90)
    assert len(developer.ok("service", "ps", "-q", name).split()) == 1


def test_a_restart_of_a_scheduled_job_names_the_run_that_it_starts(developer: Developer, cluster: Cluster) -> None:
    write(developer, report=script("echo begun", deploy={"mode": "replicated-job", "schedule": {"cron": "0 3 29 2 *"}}))
    developer.ok("up")

    output = developer.ok("compose", "restart", "report")
    assert f"Started run 1 of job {developer.name}_report" in output
    assert "0/0" not in output
    cluster.until(lambda: "begun" in logs(developer, "report"), "the run to begin")


def test_a_failed_import_stays_down_and_a_failed_server_does_not(developer: Developer, cluster: Cluster) -> None:
    server = script("echo serving; httpd -p 8000; sleep 12; exit 1")
    write(developer, load=script("echo loading; sleep 2; exit 1"), web=server)
    assert "`restart:`" in developer.fails("up")

    cluster.until(lambda: logs(developer, "web").count("serving") > 1, "the server's restart", 60)
    assert logs(developer, "load").count("loading") == 1
    assert "restart: on-failure" in developer.run("why", f"{developer.name}_load").stdout


def test_each_up_runs_a_failed_import_once_even_if_it_is_undone(developer: Developer) -> None:
    load, server = script("echo loading; sleep 2; exit 1"), script("httpd -f")
    write(developer, load=load, web=server)
    for runs in (1, 2, 3):
        assert "`restart:`" in developer.fails("up")
        assert logs(developer, "load").count("loading") == runs

    write(developer, load=load, web=script("exit 1"))
    assert "run their previous version" in developer.fails("up")
    assert logs(developer, "load").count("loading") == 4

    write(developer, load=script("echo loaded"), web=server)
    developer.ok("up")


def test_a_bot_stops_before_its_successor_starts(developer: Developer) -> None:
    for version in ("1", "2"):
        text = f"trap 'sleep 1; echo stop{version} $$(date +%s); exit' TERM; echo start{version} $$(date +%s)"
        deploy = {"update_config": {"monitor": "1s"}}
        write(developer, bot=script(f"{text}; while :; do sleep 0.1; done", deploy=deploy))
        developer.ok("up")
    times = dict(line.split() for line in logs(developer, "bot").splitlines())
    assert int(times["stop1"]) <= int(times["start2"])


def test_a_worker_that_recycles_itself_is_deployed_and_keeps_its_files(developer: Developer) -> None:
    write(developer, worker=script("echo >> /runs; echo run $$(wc -l < /runs); sleep 12", restart="always"))
    began_at = time.monotonic()
    developer.ok("up")
    assert time.monotonic() - began_at < 60

    developer.ok("compose", "restart")
    runs = [line.split()[1] for line in logs(developer, "worker").splitlines()]
    assert len(runs) == len(set(runs)) >= 3


def test_a_step_shares_the_volume_of_its_services_image(developer: Developer) -> None:
    steps = [
        {"command": ["sh", "-c", "echo first >> /data/note"], "x-per-replica": True},
        {"command": ["sh", "-c", "echo second >> /data/note"], "image": BUSYBOX, "x-per-replica": True},
    ]
    command = ["sh", "-c", "echo $$(cat /data/note); exec httpd -f"]
    write(developer, db={"build": ".", "command": command, "init": True, "pre_start": steps})
    developer.write({"Dockerfile": f"FROM {BUSYBOX}\nVOLUME /data\n"})
    developer.ok("up")
    assert logs(developer, "db").strip() == "first second"
