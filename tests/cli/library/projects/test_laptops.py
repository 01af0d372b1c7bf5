"""What a project's author sees on a laptop: file owners, the files that were read, and other systems' conventions."""

import json
import os
from pathlib import Path

import pytest
from lib.projects.project_folder import Folder, plain

from pyswarm.cli.client.builds.registry_logins import find_callers_login
from pyswarm.cli.flags.build import directory_of
from pyswarm.cli.library.projects.loading import parse_project
from pyswarm.cli.library.projects.mounts.paths import ProjectPaths
from pyswarm.cli.library.projects.summary import ServiceSummary, Summary
from pyswarm.cli.library.projects.summary_output import summary_json, summary_text
from pyswarm.cli.settings import Settings
from pyswarm.proto.model.logins import ANONYMOUS
from pyswarm.proto.paths import NodePaths


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    return Folder(tmp_path, monkeypatch)


@pytest.mark.parametrize("kind", ["secrets", "configs"])
@pytest.mark.parametrize(
    ("user", "use", "owner"),
    [
        ("1005", {"mode": "0400"}, ("1005", "0")),
        ("1005:50", {"mode": "0440"}, ("1005", "50")),
        ("1005", {"mode": "0400", "uid": "0"}, ("0", "0")),
        ("1005", {"mode": "0440", "gid": "7"}, ("0", "7")),
        ("1005", {}, ("0", "0")),
        ("node", {"mode": "0400"}, ("0", "0")),
    ],
)
def test_a_file_that_only_its_owner_may_read_belongs_to_the_containers_user(
    folder: Folder, kind: str, user: str, use: dict[str, str], owner: tuple[str, str]
):
    container = {"image": "web", "user": user, kind: [{"source": "key", **use}]}
    document = {"services": {"web": container | {"sidecars": {"helper": container}}}, kind: {"key": {"file": "key"}}}
    stack = parse_project(folder.write({"compose.yaml": json.dumps(document), "key": "k"}).load())
    task = stack.services[0].task_template
    for spec in (task.container_spec, task.companions[0].container_spec):
        (reference,) = getattr(spec, kind)
        assert (reference.file.uid, reference.file.gid) == owner
    assert any("belongs to root" in warning for warning in stack.warnings) == (user == "node")


def test_the_plan_names_the_files_that_were_read(folder: Folder):
    folder.write({"compose.yaml": "include: [db.yml]\nservices: {web: {image: web, env_file: web.env}}"})
    folder.write({"compose.override.yaml": "services: {}", "db.yml": "services: {}", ".env": "", "web.env": ""})
    summary = Summary("shop", (ServiceSummary("shop_web", "create"),), files=folder.load().read_files)
    assert summary_text(summary).endswith("\nFiles: compose.yaml, compose.override.yaml, .env, db.yml, web.env")
    assert summary_json(summary)["files"] == summary.files


def test_variables_ignore_case_on_windows(folder: Folder, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("TAG", "a")  # Python's spelling there for the shell's `tag`
    web = "{image: 'web:${tag}', user: '${derived}${other}', environment: [tag], env_file: web.env}"
    folder.write({"compose.yaml": f"include: [db/db.yml]\nservices: {{web: {web}}}", "web.env": "FROM_FILE=${tag}"})
    folder.write({".env": "tag=b\nderived=${tag}\nOTHER=o", "db/.env": "tag=c"})
    folder.write({"db/db.yml": "services: {db: {image: 'db:${tag}'}}"})
    assert plain(folder.load().tree)["services"]["web"]["image"] == "web:b"
    monkeypatch.setattr("pyswarm.cli.compose.dot_env.IGNORES_CASE", True, raising=False)
    services = plain(folder.load().tree)["services"]
    assert (services["web"]["image"], services["db"]["image"], services["web"]["user"]) == ("web:a", "db:a", "ao")
    assert set(parse_project(folder.load()).services[-1].task_template.container_spec.env) == {"tag=a", "FROM_FILE=a"}


def test_a_backslash_in_dockerignore_is_a_separator_on_windows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (tmp_path / ".dockerignore").write_text("src\\*.log\n!src\\keep.log\n")
    seen = []
    monkeypatch.setattr("pyswarm.cli.flags.build.Directory", lambda _, patterns: seen.append(patterns))
    directory_of(str(tmp_path))
    with monkeypatch.context() as windows:
        windows.setattr("pyswarm.cli.flags.build.IS_WINDOWS", True, raising=False)
        directory_of(str(tmp_path))
    assert seen == [["src\\*.log", "!src\\keep.log"], ["src/*.log", "!src/keep.log"]]


@pytest.mark.parametrize(
    ("directory", "source"),
    [
        ("C:/Work/Shop", "c:/work/shop/Data"),
        ("/Users/me/Shop", "/users/ME/shop/Data"),
        ("/Users/me/Shop", "../shop/Data"),
        ("/Users/me/Shop", "~/SHOP/Data"),
    ],
)
def test_a_source_in_the_project_is_recognized_in_another_case(directory: str, source: str):
    assert ProjectPaths((directory,), "/Users/me", ignores_case=True).normalize(source) == "Data"
    assert ProjectPaths((directory,), "/Users/me").normalize(source) != "Data"


def test_spellings_of_one_folder_are_one_source_where_case_is_ignored():
    sources = ["Data/db", "data", "DATA", "Logs"]
    paths = ProjectPaths(("/Shop",), "/me", ignores_case=True)
    for order in (sources, sources[::-1]):
        assert list(map(paths.with_spellings(order).normalize, sources)) == ["data/db", "data", "data", "Logs"]
    assert list(map(ProjectPaths(("/Shop",), "/me").with_spellings(sources).normalize, sources)) == sources


@pytest.mark.parametrize("config", [{"credsStore": "absent"}, {"credHelpers": {"registry.lab": "absent"}}])
async def test_a_missing_credential_helper_causes_a_plain_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], config: dict[str, object]
):
    (tmp_path / "config.json").write_text(json.dumps(config))
    monkeypatch.setitem(os.environ, "DOCKER_CONFIG", str(tmp_path))
    warnings: list[str] = []
    assert await find_callers_login(Settings(NodePaths(tmp_path)), "registry.lab", warn=warnings.append) == ANONYMOUS
    (warning,) = warnings
    assert warning.startswith("no login for registry.lab is sent: docker-credential-absent, which")
    assert "node" not in warning.replace(str(tmp_path), "")
    assert capfd.readouterr() == ("", "")
