"""The plan of a real swarm reads every field of Docker's specs, and its stack file changes nothing after the switch."""

import json
from pathlib import Path

import pytest
from lib.docker_migration.migration_lab import (
    BUSYBOX_IMAGE,
    WAIT_SECONDS,
    WEB_IMAGE,
    DockerSite,
    migration_lab,
    serving,
)

pytestmark = pytest.mark.exhaustive

TEXTS = ["PRICE=$5 ${HOME} $$", "LINES=one\n  # two\n", "EMPTY=", "NUMBER=010", "ESCAPE=\x1b[2J\x85é"]


def create_services(site: DockerSite) -> None:
    node_id = site.docker("node", "ls", "-q").strip()
    labelled = ("--label", "com.docker.stack.namespace=odd")
    site.docker(
        "network", "create", "-d", "overlay", *labelled, "--subnet=10.55.0.0/22", "--attachable", "odd_back-end"
    )
    site.docker("network", "create", "-d", "overlay", "--internal", "shared")
    create = ("service", "create", "--detach", "--no-resolve-image", "--endpoint-mode=dnsrr")
    site.docker(
        *create, *labelled, "--name=odd_010", *(f"--env={text}" for text in TEXTS), "--label=rule=Host(`a$`)",
        '--env=RULE={{index .Service.Labels "rule"}}', "--env=SLOT={{.Task.Slot}}", "--container-label=on=yes",
        "--network=name=odd_back-end,alias=null", "--network=shared", f"--constraint=node.id == {node_id}",
        "--mount=source=1e3,target=/data", "--mount=type=tmpfs,target=/t,tmpfs-size=1000000,tmpfs-mode=1770",
        "--mount=type=bind,source=/etc/passwd,target=/users,readonly", "--publish=target=80,published=8090,mode=host",
        "--secret=source=password,target=p,mode=0400,uid=7", "--config=source=settings,target=/etc/s",
        "--health-cmd=test -n \"$HOME\"", "--health-interval=1500ms", "--health-retries=2", "--host=other:10.1.2.3",
        "--dns-search=example.test", "--dns-option=ndots:2", "--sysctl=net.core.somaxconn=512",
        "--ulimit=nofile=900:1000", "--env=UNSET_EVERYWHERE",
        "--cap-drop=NET_RAW", "--cap-add=NET_ADMIN", "--group=5", "--workdir=/data", "--hostname={{.Node.Hostname}}-x",
        "--limit-memory=64M", "--limit-cpu=0.5", "--limit-pids=99", "--reserve-memory=8M", "--stop-grace-period=2s",
        "--stop-signal=SIGTERM", "--restart-condition=on-failure", "--restart-max-attempts=3", "--restart-window=1m",
        "--update-parallelism=0", "--update-max-failure-ratio=0.1", "--update-failure-action=rollback",
        "--rollback-order=start-first", "--log-driver=local", "--log-opt=max-size=1m", "--replicas-max-per-node=1",
        "--placement-pref=spread=node.labels.disk", WEB_IMAGE, *serving("/data"),
    )  # fmt: skip
    site.docker(*create, *labelled, "--name=odd_host", "--network=host", "--replicas=0", BUSYBOX_IMAGE, "true")
    site.docker(*create, "--name=loose", "--network=shared", BUSYBOX_IMAGE, *serving("/"))
    site.docker(*create, *labelled, "--name=odd_job", "--mode=replicated-job", BUSYBOX_IMAGE, "true")

    def has_settled() -> bool:
        lines = site.docker("service", "ps", "--format={{.CurrentState}}", "odd_010", "loose", "odd_job").splitlines()
        return sorted(line.split()[0] for line in lines) == ["Complete", "Running", "Running"]

    site.cluster.until(has_settled, "Docker's tasks", WAIT_SECONDS)


def test_the_stack_file_is_the_same_at_every_step_and_deploying_it_changes_nothing() -> None:
    with migration_lab(workers=0) as site:

        def pyswarm(*arguments: str) -> str:
            return site.run("m1", "pyswarm", *arguments).decode()

        def write_plan() -> dict:
            """It fails if the file would differ from the first one."""
            return json.loads(pyswarm("migrate", "plan", "--format=json", "-o", str(folder)))

        folder = Path(site.folder, "stacks")
        create_services(site)
        site.deploy_project()
        plan = write_plan()
        assert [(g["Members"], g["Blockers"]) for g in plan["Groups"]] == [(["loose", "odd"], []), (["notes"], [])]
        differences = [text for group in plan["Groups"] for text in group["Differences"]]
        assert [text for text in differences if "settings" in text or "stack file" in text] == []

        for command in plan["Commands"]:
            site.run("m1", *command["Arguments"])
        assert write_plan()["Blockers"] == []
        pyswarm("migrate", "switch", "--secret-source", "dsn=/etc/hostname")
        assert write_plan()["Groups"][0]["State"] == "stopped in Docker"

        inspect = ("service", "inspect", "odd_010", "odd_host", "notes_app", "notes_store")
        before = json.loads(pyswarm(*inspect))
        for name in ("odd", "notes"):
            pyswarm("stack", "deploy", "--detach", "--prune", "-c", f"{folder}/{name}.yaml", name)
        after = json.loads(pyswarm(*inspect))
        assert [(s["Version"], s["Spec"]) for s in after] == [(s["Version"], s["Spec"]) for s in before]
        environment = pyswarm("exec", "odd_010.1", "cat", "/proc/self/environ").split("\0")
        assert {*TEXTS, "RULE=Host(`a$`)", "SLOT=1"} <= set(environment)
