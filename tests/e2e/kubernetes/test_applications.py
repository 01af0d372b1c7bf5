"""Whole applications from manifests on a lab: real etcd and PostgreSQL, and the output of Helm and Kustomize."""

import json
import secrets
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from string import Template

import pytest
from lib.applications.postgres import BIN, POSTGRES
from lib.images.debian_image import ImageRecipe, debian_image, push_to_lab
from lib.kubernetes.manifest_tools import render
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

MANIFESTS = Path(__file__).with_name("manifests")
ETCD = ImageRecipe(packages=("etcd-server", "etcd-client"))
HTTPD = ImageRecipe(files=(("/www/index.html", "hello\n"),), command=("httpd", "-f", "-h", "/www"), stop_signal="KILL")


class Stacks:
    """Runs commands on the manager m1, with manifests on standard input."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.manager = cluster.lab.host("m1")

    def run(self, *arguments: str, input: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        done = self.manager.run("pyswarm", *arguments, input=input, check=check, timeout_seconds=240)
        print(f"$ pyswarm {' '.join(arguments)}\n{done.stderr}{done.stdout}")
        return done

    def deploy(self, stack: str, manifests: str, *options: str) -> str:
        return self.run("stack", "deploy", "-c", "-", *options, stack, input=manifests).stdout

    def exec(self, task: str, *command: str) -> str:
        return self.run("service", "exec", task, *command).stdout.strip()

    def get(self, host: str, port: int) -> str:
        url = f"http://{self.cluster.lab.host(host).address}:{port}/"
        return self.manager.run("curl", "--silent", "--max-time", "5", url, check=False).stdout

    def task_ids(self, service: str) -> set[str]:
        return {task.id for task in self.cluster.running(service)}


@pytest.fixture(scope="module")
def stacks() -> Iterator[Stacks]:
    with formed_lab(managers=1, workers=2) as lab:
        yield Stacks(Cluster(lab))


def manifest(name: str, **values: str) -> str:
    """Fill in `${NAME}`, and leave Kubernetes' own `$(NAME)`."""
    return Template((MANIFESTS / name).read_text()).safe_substitute(values)


def test_three_etcd_members_form_by_name_and_keep_their_data_through_an_update_and_a_drain(stacks: Stacks):
    cluster = stacks.cluster
    image = push_to_lab(cluster.lab, debian_image(ETCD), "etcd:3")

    def etcdctl(slot: int, *arguments: str) -> str:
        return stacks.exec(f"kv_etcd.{slot}", "env", "ETCDCTL_API=3", "etcdctl", *arguments)

    def member_ids() -> dict[str, int]:
        return {each["name"]: each["ID"] for each in json.loads(etcdctl(1, "member", "list", "-w", "json"))["members"]}

    stacks.deploy("kv", manifest("etcd.yaml", image=image, revision="1"))
    members = member_ids()
    assert members.keys() == {"etcd-0", "etcd-1", "etcd-2"}
    assert stacks.exec("kv_etcd.2", "hostname", "-f") == "etcd-1.etcd-peers.default.svc.cluster.local"
    etcdctl(1, "--endpoints", "etcd.default.svc.cluster.local:80", "put", "greeting", "hello")

    first = stacks.task_ids("kv_etcd")
    assert "kv_etcd is unchanged" in stacks.deploy("kv", manifest("etcd.yaml", image=image, revision="1"))
    stacks.deploy("kv", manifest("etcd.yaml", image=image, revision="2"))
    assert stacks.task_ids("kv_etcd").isdisjoint(first)

    drained = next(task for task in cluster.running("kv_etcd") if task.host != "m1")
    slot = int(drained.name.split(".")[1])
    stacks.run("node", "update", "--availability", "drain", drained.host)
    cluster.until(lambda: len(cluster.running("kv_etcd")) == 2, "the member on the drained node to stop")
    etcdctl(slot % 3 + 1, "put", "meanwhile", "written")
    stacks.run("node", "update", "--availability", "active", drained.host)
    cluster.until(lambda: len(cluster.running("kv_etcd")) == 3, "the member to return", 90)

    assert [etcdctl(slot, "get", key, "--print-value-only") for key in ("greeting", "meanwhile")] == [
        "hello",
        "written",
    ]
    assert member_ids() == members
    stacks.run("stack", "rm", "--wait", "kv")


@pytest.mark.journey("manifests")
def test_postgres_runs_as_non_root_and_keeps_its_password_which_is_on_no_disk(stacks: Stacks):
    lab = stacks.cluster.lab
    image = push_to_lab(lab, debian_image(replace(POSTGRES, directories=())), "postgres:15")
    password = secrets.token_hex(16)

    def rendered(password: str) -> str:
        return manifest("postgres.yaml", image=image, password=password)

    def psql(statement: str, password: str = password) -> subprocess.CompletedProcess[str]:
        server = f"host={stacks.manager.address} port=5432 user=postgres password={password} connect_timeout=10"
        return stacks.manager.run(f"{BIN}/psql", "-XAtq", server, "-c", statement, check=False)

    stacks.deploy("db", rendered(password))
    assert psql("create table notes as select 'kept' as note").returncode == 0
    assert "password authentication failed" in psql("select 1", "wrong").stderr
    assert stacks.exec("db_postgres", "sh", "-c", "id -u; stat -c '%g %A' /data") == "999\n2000 drwxrwsr-x"
    stacks.cluster.until(
        lambda: (
            "db_postgres.1/monitor" in (log := stacks.cluster.pyswarm("service", "logs", "db_postgres"))
            and "rows: 1" in log
        ),
        "the sidecar to log in and count the rows",
    )
    assert password not in stacks.run("service", "inspect", "db_postgres").stdout
    assert files_with(password, lab.directory) == []

    running = stacks.task_ids("db_postgres")
    refusal = stacks.run("stack", "deploy", "-c", "-", "db", input=rendered("regenerated"), check=False)
    assert refusal.returncode == 1
    assert "--secrets keep" in refusal.stderr
    stacks.deploy("db", rendered("regenerated"), "--secrets", "keep")
    assert stacks.task_ids("db_postgres") == running

    assert "is kept" in stacks.run("stack", "rm", "--wait", "db").stdout
    assert stacks.run("stack", "deploy", "-c", "-", "db", input=rendered("regenerated"), check=False).returncode == 1
    stacks.deploy("db", rendered("regenerated"), "--secrets", "keep")
    assert psql("select note from notes").stdout == "kept\n"
    stacks.run("stack", "rm", "--wait", "db")


def files_with(text: str, directory: Path) -> list[str]:
    """Search the hosts' disks. Their tmpfs mounts are in other mount namespaces."""
    found = subprocess.run(["grep", "-rlF", "-D", "skip", text, directory], capture_output=True, text=True, check=False)
    assert any(directory.rglob("PG_VERSION")), "the hosts' disks are not in this directory"
    return found.stdout.splitlines()


def test_the_chart_that_helm_creates_serves_through_its_load_balancer(stacks: Stacks, tmp_path: Path):
    lab = stacks.cluster.lab
    repository, _, tag = push_to_lab(lab, debian_image(HTTPD), "httpd:1").rpartition(":")
    render("helm", "create", "site", directory=tmp_path)
    values = f"image.repository={repository},image.tag={tag},service.type=LoadBalancer,replicaCount=2"
    chart = render("helm", "template", "demo", "site", "--set", values, directory=tmp_path)

    stacks.deploy("site", chart)
    assert len(stacks.cluster.running("site_demo-site")) == 2
    assert stacks.get("w1", 80) == "hello\n"
    assert "Nothing would change." in stacks.run("stack", "plan", "-c", "-", "site", input=chart).stdout
    as_stack_file = stacks.run("stack", "config", "-c", "-", input=chart).stdout
    assert "Nothing would change." in stacks.run("stack", "plan", "-c", "-", "site", input=as_stack_file).stdout
    stacks.run("stack", "rm", "--wait", "site")


def test_a_kustomization_is_updated_by_its_generated_config_map_and_rolled_back(stacks: Stacks, tmp_path: Path):
    lab = stacks.cluster.lab
    image = push_to_lab(lab, debian_image(HTTPD), "httpd:1")
    (tmp_path / "web.yaml").write_text(manifest("web.yaml", image=image))

    def built(page: str, *, has_hash: bool) -> str:
        generator = {"name": "pages", "literals": [f"index.html={page}"]}
        kustomization = {
            "namespace": "shop",
            "namePrefix": "prod-",
            "resources": ["web.yaml"],
            "configMapGenerator": [{**generator, "options": {"disableNameSuffixHash": not has_hash}}],
        }
        (tmp_path / "kustomization.yaml").write_text(json.dumps(kustomization))
        return render("kustomize", "build", ".", directory=tmp_path)

    def wait_for_page(page: str) -> None:
        stacks.cluster.until(lambda: stacks.get("w1", 30080) == page, f"the page {page}")

    stacks.deploy("shop", built("one", has_hash=True))
    assert stacks.exec("shop_prod-web.1", "wget", "-qO-", "http://prod-web.shop.svc") == "one"
    first = stacks.task_ids("shop_prod-web")
    stacks.deploy("shop", built("two", has_hash=False))
    second = stacks.task_ids("shop_prod-web")
    assert second.isdisjoint(first)
    wait_for_page("two")

    stacks.deploy("shop", built("three", has_hash=False))
    wait_for_page("three")
    stacks.run("stack", "rollback", "shop")
    wait_for_page("two")
    assert stacks.task_ids("shop_prod-web") == second, "a ConfigMap of the same name is replaced in running tasks"
    stacks.run("stack", "rm", "--wait", "shop")
