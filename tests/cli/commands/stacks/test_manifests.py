"""`pyswarm stack deploy`, `plan` and `config` with Kubernetes manifests: where they come from, and changed Secrets."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml
from lib.fakes.live_manager import live_manager

from pyswarm.cli.library.stacks import inputs

DEPLOY = ("stack", "deploy", "-d", "--resolve-image", "never")

WEB = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: registry.test/web:1
          env: [{name: PRICE, value: "5 $ für ${ALL}"}]
"""

SERVICE = """\
apiVersion: v1
kind: Service
metadata: {name: front}
spec: {selector: {app: web}, ports: [{port: 80}]}
"""

COMPOSE = "services:\n  web:\n    image: registry.test/web:1\n"


def database(password: str, *, has_claim: bool = True) -> str:
    container = {
        "name": "db",
        "image": "registry.test/db:1",
        "env": [{"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "db", "key": "password"}}}],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}] * has_claim,
    }
    spec = {
        "serviceName": "db",
        "selector": {"matchLabels": {"app": "db"}},
        "template": {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [container]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}}] * has_claim,
    }
    return yaml.safe_dump_all(
        [
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}, "stringData": {"password": password}},
            {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec},
        ]
    )


def write(directory: Path, files: dict[str, str]) -> str:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return str(directory)


@pytest.fixture
def expected(pyswarm: Any) -> str:
    text = pyswarm.ok("stack", "config", "-c", "-", input=f"{WEB}---\n{SERVICE}")
    assert "front.default.svc.cluster.local" in text
    assert "5 $$ für $${ALL}" in text
    return text


@pytest.mark.parametrize(
    "content",
    [
        f"{WEB}---\n{SERVICE}".replace("\n", "\r\n").encode("utf-16"),
        f"{SERVICE}---\n{WEB}".encode("utf-8-sig"),
        f"Pulled: registry.test/chart:1\nDigest: sha256:0\n---\n# Source: off.yaml\n---\n{WEB}---\n{SERVICE}",
        json.dumps({"apiVersion": "v1", "kind": "List", "items": [yaml.safe_load(WEB), yaml.safe_load(SERVICE)]}),
    ],
    ids=["PowerShell", "other order", "Helm with a registry", "JSON list"],
)
def test_every_spelling_gives_the_same_stack(pyswarm: Any, expected: str, content: str | bytes):
    assert pyswarm.ok("stack", "config", "-c", "-", input=content) == expected


def test_a_directory_is_read_and_what_is_left_out_is_named(pyswarm: Any, expected: str, tmp_path: Path):
    files = {"a.YML": WEB, "b.json": json.dumps(yaml.safe_load(SERVICE)), "values.yaml": "a: 1", "off.yaml": "# no\n"}
    directory = write(tmp_path / "k8s", files | {"README.md": WEB, ".old.yaml": WEB, "extra/db.yaml": database("x")})
    result = pyswarm.run("stack", "config", "-c", directory)
    assert (result.status, result.out) == (0, expected)
    assert result.err.splitlines() == [
        f"Warning: {directory}/values.yaml is ignored: it is not a Kubernetes manifest",
        f"Warning: {directory}/extra is ignored: add --recursive to read subdirectories",
    ]
    assert yaml.safe_load(pyswarm.ok("stack", "config", "-R", "-c", directory))["services"].keys() == {"web", "db"}


@pytest.mark.parametrize(
    ("files", "cause", "remedy"),
    [
        ({"compose.yaml": COMPOSE}, "is a directory without Kubernetes manifests", "Name a Compose file"),
        ({"base/web.yaml": WEB}, "is a directory without Kubernetes manifests", "Add --recursive"),
        ({"Chart.yaml": "apiVersion: v2"}, "is a Helm chart", "helm template"),
        ({"kustomization.yaml": "resources: [web.yaml]", "web.yaml": WEB}, "has a kustomization", "kustomize build"),
    ],
)
def test_a_directory_of_something_else_is_refused(pyswarm: Any, tmp_path: Path, files, cause: str, remedy: str):
    error = pyswarm.fails("stack", "config", "-c", write(tmp_path / "k8s", files))
    assert cause in error
    assert remedy in error


def test_a_kustomization_can_be_skipped(pyswarm: Any, expected: str, tmp_path: Path):
    directory = write(tmp_path / "k8s", {"kustomization.yaml": "namePrefix: x-", "a.yaml": WEB, "b.yaml": SERVICE})
    result = pyswarm.run("stack", "config", "-c", directory, "--skip", "Kustomization")
    assert (result.out, result.err) == (expected, "")


def test_manifests_and_compose_files_are_not_mixed_and_neither_are_their_flags(pyswarm: Any, tmp_path: Path):
    write(tmp_path, {"web.yaml": WEB, "compose.yaml": COMPOSE, "env": "A=1"})
    manifest, compose = ("-c", f"{tmp_path}/web.yaml"), ("-c", f"{tmp_path}/compose.yaml")
    assert "compose.yaml is not a Kubernetes manifest" in pyswarm.fails("stack", "config", *manifest, *compose)
    assert "--skip applies only to Kubernetes" in pyswarm.fails("stack", "config", *compose, "--skip", "Role")
    assert "--env-file does not apply" in pyswarm.fails("stack", "config", *manifest, "--env-file", f"{tmp_path}/env")


def test_a_compose_file_may_hold_a_manifest_in_a_config(pyswarm: Any):
    text = f"{COMPOSE}configs:\n  manifest:\n    content: |\n      apiVersion: v1\n      kind: Pod\n"
    assert "registry.test/web:1" in pyswarm.ok("stack", "config", "-c", "-", input=text)


@pytest.mark.long
def test_a_regenerated_password_is_refused_until_the_user_chooses(pyswarm: Any):
    def stored() -> bytes:
        (service,) = live.snapshot.services()
        return live.snapshot.secret(service.spec.task_template.container_spec.secrets[0].secret_id).spec.data

    with live_manager(pyswarm.paths.manager_socket) as live:
        pyswarm.ok(*DEPLOY, "-c", "-", "db", input=database("first"))
        assert pyswarm.ok(*DEPLOY, "-c", "-", "db", input=database("first")) == "Service db_db is unchanged\n"
        for command in (DEPLOY, ("stack", "plan", "--resolve-image", "never")):
            refusal = pyswarm.run(*command, "-c", "-", "db", input=database("second"))
            assert refusal.status == 1
            assert "`--secrets keep`" in refusal.err
            assert "second" not in refusal.err
        assert "is kept" in pyswarm.ok(*DEPLOY, "--secrets", "keep", "-c", "-", "db", input=database("second"))
        assert stored() == b"first"
        pyswarm.ok(*DEPLOY, "--secrets", "replace", "-c", "-", "db", input=database("second"))
        assert stored() == b"second"
        assert "run `pyswarm stack rm db` again" in pyswarm.run("stack", "rm", "db").err
        assert pyswarm.run(*DEPLOY, "-c", "-", "db", input=database("third")).status == 1


@pytest.mark.long
def test_a_secret_that_no_data_depends_on_is_rotated(pyswarm: Any):
    with live_manager(pyswarm.paths.manager_socket):
        pyswarm.ok(*DEPLOY, "-c", "-", "db", input=database("first", has_claim=False))
        assert "Updating secret" in pyswarm.ok(*DEPLOY, "-c", "-", "db", input=database("second", has_claim=False))


def test_a_compose_file_replaces_a_secret_only_on_request(pyswarm: Any):
    text = f"{COMPOSE}    secrets: [key]\nsecrets:\n  key: {{environment: KEY}}\n"
    with live_manager(pyswarm.paths.manager_socket):
        pyswarm.ok(*DEPLOY, "-c", "-", "shop", input=text, KEY="first")
        assert "pyswarm secret rotate" in pyswarm.run(*DEPLOY, "-c", "-", "shop", input=text, KEY="second").err
        replaced = pyswarm.ok(*DEPLOY, "--secrets", "replace", "-c", "-", "shop", input=text, KEY="second")
        assert replaced == "Updating secret shop_key\nUpdating service shop_web\n"


@pytest.mark.long
def test_a_deploy_without_the_database_does_not_replace_its_password(pyswarm: Any):
    def only_the_client(password: str) -> str:
        secret, workload = yaml.safe_load_all(database(password, has_claim=False))
        return yaml.safe_dump_all([secret, workload | {"metadata": {"name": "client"}}])

    with live_manager(pyswarm.paths.manager_socket) as live:
        pyswarm.ok(*DEPLOY, "-c", "-", "db", input=database("first"))
        assert "Creating service db_client" in pyswarm.ok(*DEPLOY, "-c", "-", "db", input=only_the_client("first"))
        for command in (DEPLOY, ("stack", "plan", "--resolve-image", "never")):
            assert "`--secrets keep`" in pyswarm.run(*command, "-c", "-", "db", input=only_the_client("second")).err
        assert [secret.spec.data for secret in live.snapshot.secrets()] == [b"first"]
        pyswarm.ok(*DEPLOY, "--secrets", "replace", "-c", "-", "db", input=only_the_client("second"))
        assert pyswarm.run(*DEPLOY, "-c", "-", "db", input=only_the_client("third")).status == 1


@pytest.mark.long
def test_the_output_of_config_deploys_the_same_specs_with_privileges_that_no_node_allows(pyswarm: Any):
    manifests = f"{WEB}          securityContext: {{privileged: true}}\n---\n{SERVICE}---\n{database('first')}"
    translated = pyswarm.ok("stack", "config", "-c", "-", input=manifests)
    with live_manager(pyswarm.paths.manager_socket):
        pyswarm.ok(*DEPLOY, "-c", "-", "shop", input=manifests)
        for text in (translated, pyswarm.ok("stack", "config", "-c", "-", input=translated)):
            changes = pyswarm.ok(*DEPLOY, "-c", "-", "shop", input=text)
            assert sorted(changes.splitlines()) == ["Service shop_db is unchanged", "Service shop_web is unchanged"]


def test_config_reads_variables_from_a_pipe_once(pyswarm: Any, tmp_path: Path):
    write(tmp_path, {"compose.yaml": COMPOSE.replace(":1", ":${TAG}")})
    text = pyswarm.ok("stack", "config", "-c", f"{tmp_path}/compose.yaml", "--env-file", "-", input="TAG=7\n")
    assert "registry.test/web:7" in text


def test_a_link_to_a_directory_is_named_when_it_is_left_out(pyswarm: Any, tmp_path: Path):
    write(tmp_path, {"k8s/web.yaml": WEB, "shared/db.yaml": database("x")})
    (tmp_path / "k8s/shared").symlink_to(tmp_path / "shared")
    for flags in (["-R"], []):
        (warning,) = pyswarm.run("stack", "config", *flags, "-c", f"{tmp_path}/k8s").err.splitlines()
        assert warning == f"Warning: {tmp_path}/k8s/shared is ignored: it is a symbolic link; name it with another -c"


@pytest.mark.parametrize(
    ("limit", "value", "cause"), [("FILES_MAX", 2, "more than 2 YAML"), ("BYTES_MAX", 250, "more than 250 bytes")]
)
def test_a_directory_over_a_limit_is_refused_before_any_file_is_parsed(
    pyswarm: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str, value: int, cause: str
):
    monkeypatch.setattr(inputs, limit, value)
    directory = write(tmp_path / "k8s", {"a.yaml": "apiVersion: [", "b.yaml": SERVICE, "c.yaml": SERVICE * 2})
    assert cause in pyswarm.fails("stack", "config", "-c", directory)
