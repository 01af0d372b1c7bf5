"""Files outside volumes are erased only on request, whichever interface has made the service."""

import json
from typing import Any

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(400)]

WRITER = "mkdir -p /srv /tmp; echo -n x >> /srv/rows; date > /tmp/x; httpd; until [ -e /crash ]; do sleep 0.2; done"

POD = f"""
apiVersion: apps/v1
kind: Deployment
metadata: {{name: web}}
spec:
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      terminationGracePeriodSeconds: 0
      initContainers:
        - name: clone
          image: {BUSYBOX}
          command: [mkdir, /disk/once]
          volumeMounts: &mounts [{{name: disk, mountPath: /disk}}, {{name: memory, mountPath: /memory}}]
      containers:
        - name: web
          image: {BUSYBOX}
          command: [sh, -c, "echo -n x | tee -a /disk/starts /memory/starts; httpd; $(WAIT)"]
          env: [{{name: WAIT, value: "until rm /disk/crash; do sleep 1; done"}}]
          volumeMounts: *mounts
      volumes: [{{name: disk, emptyDir: {{}}}}, {{name: memory, emptyDir: {{medium: Memory}}}}]
"""


def write_service(developer: Developer, script: str, **keys: Any) -> None:
    web = {"image": BUSYBOX, "command": ["sh", "-c", script], "stop_grace_period": "0s", **keys}
    developer.write({"compose.yaml": json.dumps({"services": {"web": web}})})


def wait_for_content(developer: Developer, content: str, *paths: str) -> None:
    command = ("service", "exec", f"{developer.name}_web", "cat", *paths)
    developer.cluster.until(lambda: developer.run(*command).stdout == content, f"{content} in {paths}")


def kept_ids(developer: Developer, *filters: str) -> list[str]:
    return developer.ok("volume", "kept", "ls", "-q", f"--filter=stack={developer.name}", *filters).split()


def layers_with_rows(cluster: Cluster) -> int:
    found = []
    for host in cluster.up():
        containers = f"{host.state}/var/lib/pyswarm/runtime/containers/"
        found += host.run("find", containers, "-path", "*/upper/srv/rows", check=False).stdout.split()
    return len(found)


def test_only_a_recreation_erases_a_projects_files(cluster: Cluster, developer: Developer) -> None:
    name, on_worker = f"{developer.name}_web", {"placement": {"constraints": ["node.hostname==w1"]}}
    crash_thrice = "[ $(wc -c < /srv/rows) -ge 6 ] && rm /crash; exit 1"
    write_service(developer, f"{WRITER}; {crash_thrice}", restart="always", deploy=on_worker)
    developer.ok("up")

    developer.ok("compose", "stop")
    cluster.pyswarm("system", "prune", "-f", on="w1")
    developer.ok("up")
    wait_for_content(developer, "xx", "/srv/rows")

    developer.ok("compose", "exec", "web", "touch", "/crash")
    cluster.until(lambda: "up --force-recreate web" in developer.run("why", name).stdout, "a crash loop")
    developer.run("up")
    cluster.until(lambda: developer.run("compose", "exec", "web", "test", "!", "-e", "/crash").returncode == 0, "calm")
    wait_for_content(developer, "x" * 7, "/srv/rows")

    developer.ok("up", "--force-recreate")
    wait_for_content(developer, "x", "/srv/rows")
    cluster.until(lambda: layers_with_rows(cluster) == 1, "the old layer to be freed")

    developer.ok("compose", "stop")
    developer.ok("down")
    cluster.until(lambda: layers_with_rows(cluster) == 0, "the last layer to be freed")
    assert kept_ids(developer) == []


def test_a_crash_loop_keeps_its_version_and_files(cluster: Cluster, developer: Developer) -> None:
    name = f"{developer.name}_web"

    def write(version: str, other_script: str = "httpd -f") -> None:
        script = "echo -n $$V >> /rows; echo rows $$(cat /rows); [ -e /crash ] && exit 1; " + WRITER
        shared = {"image": BUSYBOX, "stop_grace_period": "0s", "restart": "always"}
        web = {"command": ["sh", "-c", script], "environment": {"V": version}, **shared}
        web["deploy"] = {"update_config": {"monitor": "3s"}}
        other = {"command": ["sh", "-c", other_script], **shared}
        developer.write({"compose.yaml": json.dumps({"services": {"web": web, "other": other}})})

    def assert_kept() -> None:
        lines = developer.ok("service", "logs", "--raw", name).splitlines()
        rows = [line.split()[1] for line in lines if line.startswith("rows ")]
        # Each start of the second version has added one row to those of the start before.
        assert len(rows) > 3
        assert rows == ["1", *("2" * starts for starts in range(1, len(rows)))]

    for version in ("1", "2"):
        write(version)
        developer.ok("up")
    cluster.until(lambda: "update completed" in developer.ok("service", "inspect", name), "the update's end")
    developer.ok("compose", "exec", "web", "touch", "/crash")
    cluster.until(lambda: "up --force-recreate web" in developer.run("why", name).stdout, "a crash loop")

    for _ in range(2):
        error = developer.fails("up", "-y")
        assert "up --force-recreate web" in error
        assert "previous version" not in error
        assert "up --force-recreate web" in developer.run("why", name).stdout
    assert_kept()

    write("2", other_script="exit 1")
    assert "run their previous version" in developer.fails("up", "-y")
    assert_kept()

    write("2")
    developer.ok("up", "-y", "--force-recreate", "web")
    wait_for_content(developer, "2", "/rows")
    developer.ok("stack", "rollback", developer.name)
    wait_for_content(developer, "1", "/rows")


def test_a_failover_sets_an_only_replicas_files_aside(cluster: Cluster, developer: Developer) -> None:
    name = f"{developer.name}_web"
    write_service(developer, WRITER)
    cluster.pyswarm("node", "update", "--availability", "pause", "m1")
    try:
        developer.ok("stack", "deploy", "-c", "compose.yaml", developer.name)
        wait_for_content(developer, "x", "/srv/rows")
    finally:
        cluster.pyswarm("node", "update", "--availability", "active", "m1")
    developer.ok("service", "exec", name, "sh", "-c", "echo -n order >> /srv/rows")

    cluster.lab.host("w1").partition()
    try:
        cluster.until(lambda: "m1" in [replica.host for replica in cluster.running(name)], "a failover")
    finally:
        cluster.recover()
    cluster.until(lambda: "wrote srv/rows outside its volumes" in developer.run("alerts").stdout, "the alert", 120)

    (kept_id,) = kept_ids(developer, "--filter=reason=abandoned")
    developer.ok("volume", "kept", "cp", kept_id, "rescued")
    assert (developer.folder / "rescued/srv/rows").read_text() == "xorder"
    developer.ok("volume", "kept", "rm", "-y", *kept_ids(developer))


def test_an_empty_dir_outlives_a_crash_but_not_an_update(developer: Developer) -> None:
    name, files = f"{developer.name}_web", ("/disk/starts", "/memory/starts")
    developer.write({"pod.yaml": POD})
    developer.ok("stack", "deploy", "-c", "pod.yaml", developer.name)
    wait_for_content(developer, "x" * 2, *files)

    for starts in (2, 3):
        developer.ok("service", "exec", name, "touch", "/disk/crash")
        wait_for_content(developer, "x" * 2 * starts, *files)

    developer.ok("service", "update", "--env-add", "VERSION=2", name)
    wait_for_content(developer, "x" * 2, *files)


def test_an_undo_returns_to_the_files_of_the_old_container(developer: Developer) -> None:
    def write(version: str, step: str) -> None:
        web = {"command": ["sh", "-c", "echo -n $$V >> /rows; exec httpd -f"], "environment": {"V": version}}
        web |= {"stop_grace_period": "0s", "deploy": {"update_config": {"monitor": "1s"}}}
        services = {"web": web, "step": {"command": ["sh", "-c", step], "depends_on": ["web"]}}
        services["last"] = {**web, "depends_on": {"step": {"condition": "service_completed_successfully"}}}
        services = {key: {"image": BUSYBOX, **service} for key, service in services.items()}
        developer.write({"compose.yaml": json.dumps({"services": services})})

    write("1", "true")
    developer.ok("up")
    write("2", "sleep 3; false")  # the update of `web` has completed by then
    assert "run their previous version" in developer.fails("up", "-y")
    wait_for_content(developer, "11", "/rows")
