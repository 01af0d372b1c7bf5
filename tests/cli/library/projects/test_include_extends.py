"""Merging a project's files: overrides, `include`, `extends` and `volumes_from`."""

import re
from pathlib import Path

import pytest
from lib.projects.project_folder import Folder, plain

from pyswarm.cli.compose.conventions import sources


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    return Folder(tmp_path, monkeypatch)


def test_an_override_merges_every_form_of_a_key(folder: Folder):
    base = """services: {web: {image: a, build: ./app, command: [a], user: a, tmpfs: /a, extra_hosts: {a: 10.0.0.1},
        volumes: ["./a:/a/", "./b:/b"], ports: ["80:80"], environment: [A=1, B=1]}}"""
    override = """services: {web: {build: {args: [A=1]}, command: null, user: null, tmpfs: [/b],
        extra_hosts: [b=10.0.0.2],
        volumes: [{type: tmpfs, target: /a}], ports: ["80:80", "81:80"], environment: {B: 2}}}"""
    assert folder.write({"compose.yaml": base, "compose.override.yaml": override}).services()["web"] == {
        "image": "a",
        "build": {"context": "./app", "args": {"A": "1"}},
        "command": None,
        "user": "a",
        "tmpfs": ["/a", "/b"],
        "extra_hosts": ["a=10.0.0.1", "b=10.0.0.2"],
        "volumes": [{"type": "tmpfs", "target": "/a"}, "./b:/b"],
        "ports": ["80:80", "81:80"],
        "environment": {"A": "1", "B": "2"},
    }


def test_tags_remove_or_replace_earlier_values(folder: Folder):
    text = """\
services:
  web: {image: a, ports: ["80:80"], dns: [10.0.0.1], environment: [A=1, B=1], depends_on: [db]}
  db: {image: db}
---
x-private: &private
  ports: !reset []
services:
  web:
    <<: *private
    dns: !override [10.0.0.2]
    environment:
      A: !reset
    depends_on: {db: !reset null}
  db: !reset
"""
    assert folder.write({"compose.yaml": text}).services() == {
        "web": {"image": "a", "dns": ["10.0.0.2"], "environment": {"B": "1"}, "depends_on": {}}
    }


def test_an_included_project_has_its_own_directory_and_variables(folder: Folder):
    included = """\
include: [../cache/compose.yaml]
services:
  db: {build: {target: a}, user: "${WHO}-${WHAT}", volumes: ["./data:/data:ro", "named:/named"], env_file: db.env,
       environment: [WHAT]}
secrets: {key: {file: key.txt}, token: {environment: WHAT}}
"""
    folder.write({"compose.yaml": "include: [db/compose.yaml]\nservices: {db: {hostname: own}}", ".env": "WHO=top"})
    folder.write({"db/compose.yaml": included, "db/.env": "WHO=db\nWHAT=db", "db/db.env": "A=1"})
    tree = plain(folder.write({"cache/compose.yaml": "services: {cache: {build: .}}"}).load().tree)

    assert tree["services"]["cache"] == {"build": {"context": "./cache"}}
    assert tree["services"]["db"] == {
        "build": {"target": "a", "context": "./db"},
        "user": "top-db",
        "volumes": ["./db/data:/data:ro", "named:/named"],
        "environment": {"A": "1", "WHAT": "db"},
        "hostname": "own",
    }
    assert tree["secrets"] == {"key": {"file": "./db/key.txt"}, "token": {"content": "db"}}


def test_an_include_may_choose_its_files_directory_and_variables(folder: Folder):
    include = f"include: [{{path: [{folder.path}/a/a.yml, b.yml], project_directory: c, env_file: d.env}}]"
    folder.write({"compose.yaml": include, "a/a.yml": "services: {web: {build: .}}", "d.env": "WHO=d"})
    folder.write({"b.yml": "services: {web: {user: $WHO}}", "c/.env": "WHO=c"})
    assert folder.services() == {"web": {"build": {"context": "./c"}, "user": "d"}}


def test_only_different_definitions_of_one_name_conflict(folder: Folder):
    folder.write({"a.yml": "services: {web: {image: a}}", "b.yml": "services: {web: {image: b, user: b}}"})
    assert folder.write({"compose.yaml": "include: [a.yml, a.yml]"}).load().warnings == ()
    project = folder.write({"compose.yaml": "include: [a.yml, b.yml]"}).load()
    assert plain(project.tree)["services"] == {"web": {"image": "a", "user": "b"}}
    assert project.warnings[0].startswith("b.yml:1:17: services.web is defined in two included files")


def test_extends_follows_a_chain_through_files_and_rebases_paths(folder: Folder):
    own = "services: {web: {extends: {file: a/a.yml, service: a}, dns: !reset []}, job: {extends: web, user: job}}"
    folder.write({"compose.yaml": own, "a/b/b.yml": "services: {b: {build: ., volumes: ['../x:/x'], dns: 10.0.0.1}}"})
    folder.write({"a/a.yml": "services: {a: {extends: {file: b/b.yml, service: b}, user: a}, unused: {extends: none}}"})
    web = {"build": {"context": "./a/b"}, "volumes": ["./a/x:/x"], "user": "a"}
    assert folder.services() == {"web": web, "job": {**web, "user": "job"}}


def test_volumes_from_shares_mounts_and_names_anonymous_volumes(folder: Folder):
    text = """services: {
        web: {image: a, volumes_from: ["app:ro"], volumes: ["/srv/own:/b"]},
        app: {image: a, volumes: [/var/www, "/srv/b:/b", {type: tmpfs, target: /tmp}]}}"""
    web, app = folder.write({"compose.yaml": text}).stack().services
    mounts = [(mount.source, mount.target, mount.read_only) for mount in web.task_template.container_spec.mounts]
    assert mounts == [("shop_app-var-www", "/var/www", True), ("/srv/own", "/b", False)]
    assert app.task_template.container_spec.mounts[0].source == "shop_app-var-www"
    assert [dependency.service for dependency in web.depends_on] == ["shop_app"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("include: [a.yml]", "a.yml:1:11: include forms a cycle: compose.yaml -> a.yml -> compose.yaml"),
        ("include: [loop/compose.yaml]", "include is nested deeper than 32 levels"),
        ("include: [none.yml]", "compose.yaml:1:11: include: cannot read none.yml: No such file"),
        ("include: [loop]", "compose.yaml:1:11: include: cannot read loop: Is a directory"),
        ('include: ["a\\0"]', "compose.yaml:1:11: include: cannot read a\\0: No such file"),
        ("services: {a: {env_file: '-'}}", "services.a.env_file: cannot read"),
        ("include: ['oci://registry.test/a']", "compose.yaml:1:11: include: oci://registry.test/a is not a local file"),
        ("include: [{}]", "compose.yaml:1:11: include has no path"),
        ("include: a.yml", "compose.yaml:1:10: include must be a list"),
        ("services: {a: {extends: b}, b: {extends: a}}", "compose.yaml:1:25: services.a.extends forms a cycle"),
        ("services: {a: {extends: {file: compose.yaml, service: a}}}", "services.a.extends forms a cycle"),
        ("services: {a: {extends: b}}", "compose.yaml:1:25: services.a.extends: compose.yaml has no service b"),
        ("services: {a: {volumes_from: [a]}}", "compose.yaml:1:31: services.a.volumes_from forms a cycle"),
        ("services: {a: {volumes_from: [b]}, b: {image: b}}", "lists no volume of b, so nothing would be shared"),
        ("services: {a: {volumes_from: ['container:x']}}", "the container x is not part of this project"),
        ("services: {a: {depends_on: [b]}}", "compose.yaml:1:29: services.a.depends_on: no such service: b"),
        ("services: {a: {env_file: none}}", "compose.yaml:1:26: services.a.env_file: cannot read none"),
        ("services: {a: {environment: [{a: b}]}}", "compose.yaml:1:30: services.a.environment must be a string"),
        ("services: {a: b}", "compose.yaml:1:15: services.a must be a mapping"),
        ("", "compose.yaml:1:1: no services"),
    ],
)
def test_a_mistake_is_reported_with_its_position(folder: Folder, text: str, message: str):
    (folder.path / "loop").symlink_to(".")
    assert message in folder.write({"compose.yaml": text, "a.yml": "include: [compose.yaml]"}).error()


def test_includes_that_double_at_each_level_reach_a_limit(folder: Folder, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(sources, "VALUES_MAX", 10_000)
    folder.write({f"{level}.yml": f"include: [{level + 1}.yml, {level + 1}.yml]" for level in range(30)})
    assert "expands to more than 10,000 values" in folder.write({"30.yml": ""}).error(files=("0.yml",))


@pytest.mark.parametrize("file", ["compose.yaml", "compose.override.yaml", "included.yaml"])
def test_jobs_are_refused_in_their_file_with_the_way_to_write_them(folder: Folder, file: str):
    files = {
        "compose.yaml": "include: [included.yaml]\nservices: {web: {image: a}}\n",
        "compose.override.yaml": "services: {web: {user: a}}\n",
        "included.yaml": "services: {db: {image: a}}\n",
    }
    files[file] += "jobs: {report: {image: a}}\n"
    error = folder.write(files).error()
    assert re.match(rf"{file}:\d:\d+: jobs is not supported\n.*mode: replicated-job", error)
