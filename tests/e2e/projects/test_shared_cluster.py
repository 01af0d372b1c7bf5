"""Projects that share a cluster keep their volumes, their DNS names, and their chance to build."""

import json
from pathlib import Path

import pytest
from lib.labs.cluster import Cluster
from lib.projects.project_lab import BUSYBOX, Developer

pytestmark = pytest.mark.exhaustive

SLEEPER = f"image: {BUSYBOX}, command: httpd -f, stop_grace_period: 0s"


def test_a_project_neither_mounts_nor_deletes_a_volume_with_its_joined_name(cluster: Cluster, tmp_path: Path) -> None:
    admin = Developer(cluster, tmp_path / "home", "admin")
    credentials = cluster.pyswarm("user", "create", "joined", "--role=admin", "--credentials")
    admin.laptop.environment["PYSWARM_CREDENTIALS"] = credentials.strip()

    def project(name: str, key: str, declaration: str = "{}") -> tuple[str, str]:
        text = (
            f"name: {name}\nservices: {{app: {{{SLEEPER}, volumes: ['{key}:/d']}}}}\nvolumes: {{{key}: {declaration}}}"
        )
        admin.write({f"{name}.yaml": text})
        return "-f", f"{name}.yaml"

    owner = project("foo_bar", "data")
    admin.ok("up", "-d", *owner)
    admin.ok("service", "exec", "foo_bar_app", "sh", "-c", "echo kept > /d/file")
    admin.ok("down", *owner)
    other = project("foo", "bar_data")
    assert "volume foo_bar_data belongs to stack foo_bar" in admin.fails("up", "--dry-run", *other)
    admin.write({"stack.yaml": (admin.folder / "foo.yaml").read_text().partition("\n")[2]})
    assert "belongs to stack foo_bar" in admin.fails("stack", "deploy", "-c", "stack.yaml", "foo")

    other = project("foo", "bar_data", "{name: foo_bar_data}")
    admin.ok("up", "-d", *other)
    admin.ok("down", "--volumes", "--yes", *other)
    admin.ok("up", "-d", *owner)
    assert admin.ok("service", "exec", "foo_bar_app", "cat", "/d/file") == "kept\n"
    admin.ok("down", "--volumes", "--yes", *owner)


def test_a_dry_run_of_a_million_replicas_answers(developer: Developer) -> None:
    developer.write({"compose.yaml": f"services: {{app: {{{SLEEPER}, deploy: {{replicas: 1000000}}}}}}"})
    result = developer.run("up", "--dry-run")
    assert "leaves out its last 995,000 replicas" in result.stdout + result.stderr


def test_an_alias_on_a_shared_network_takes_no_other_name(cluster: Cluster, developer: Developer) -> None:
    name, network = developer.name, f"shared-{developer.name}"
    cluster.pyswarm("network", "create", network)
    cluster.pyswarm("user", "update", f"dev-{name}", f"--network={network}", "--domain=*.prod")
    for service in ("victim_web", "client_app"):
        label = f"--label=com.docker.stack.namespace={service.partition('_')[0]}"
        options = (f"--name={service}", label, f"--network={network}", "--stop-grace-period=0s")
        cluster.pyswarm("service", "create", "-q", *options, BUSYBOX, "httpd", "-f")

    def with_aliases(aliases: str) -> None:
        app = f"{SLEEPER}, networks: {{{network}: {{aliases: [{aliases}]}}}}"
        developer.write({"compose.yaml": f"services: {{app: {{{app}}}}}\nnetworks: {{{network}: {{external: true}}}}"})

    def addresses(host: str) -> list[str]:
        answer = cluster.pyswarm("service", "exec", "client_app", "nslookup", "-type=a", f"{host}.")
        return [line for line in answer.partition("Name:")[2].splitlines() if line.startswith("Address")]

    before = addresses("victim_web")
    with_aliases("mail.provider.test")
    assert "outside your domains" in developer.fails("up", "-d")
    with_aliases("victim_web, app.prod")
    developer.ok("up", "-d")
    assert len(before) == len(addresses("app.prod")) == 1
    assert addresses("victim_web") == before
    cluster.pyswarm("service", "rm", "victim_web", "client_app")


def test_a_hanging_build_delays_no_other_stack_and_can_be_cancelled(
    cluster: Cluster, developer: Developer, tmp_path: Path
) -> None:
    other = Developer(cluster, tmp_path / "other", f"bank{developer.name}")
    developer.write({"Dockerfile": f"FROM {BUSYBOX}\nRUN echo $((40 + 2))-hangs; sleep 600\n"})
    other.write({"Dockerfile": f"FROM {BUSYBOX}\nRUN true\n"})
    with developer.start("build", "-t", f"{developer.name}_web", ".") as hanging:
        try:
            assert hanging.stderr is not None
            assert any("42-hangs" in line for line in hanging.stderr)
            assert "built on m1" in other.run("build", "-t", f"{other.name}_web", ".").stderr
            (build,) = map(json.loads, developer.ok("builder", "ps", "--format=json").splitlines())
            assert (build["Node"], build["Status"]) == ("w1", "running")
            assert "no such build" in other.fails("builder", "cancel", build["ID"])
            assert build["ID"] in cluster.pyswarm("builder", "ps")
            developer.ok("builder", "cancel", build["ID"])
            assert f"cancelled by dev-{developer.name}" in hanging.communicate(timeout=30)[1]
        finally:
            hanging.kill()
    developer.write({"Dockerfile": f"FROM {BUSYBOX}\nRUN true\n"})
    assert "built on w1" in developer.run("build", "-t", f"{developer.name}_web", ".").stderr
