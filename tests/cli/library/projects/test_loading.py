"""Finding a project's files, variables, name and profiles. Expected values are those of Docker Compose 5."""

from pathlib import Path

import pytest
from lib.projects.project_folder import Folder, plain

from pyswarm.cli.library.projects.loading import ProjectOptions, load_project_name

WEB = "services:\n  web:\n    image: web\n"


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    return Folder(tmp_path, monkeypatch)


def test_the_file_and_its_override_are_found_from_a_subdirectory(folder: Folder, monkeypatch: pytest.MonkeyPatch):
    override = "services: {web: {user: '${ONE}${TWO}'}}"
    folder.write({"compose.yaml": WEB, "docker-compose.yml": "unused", "docker-compose.override.yml": override})
    folder.write({".env": "ONE=far\nTWO=2", "src/.env": "ONE=near"})
    monkeypatch.chdir(folder.path / "src")

    project = folder.load()

    assert (project.name, project.directory) == ("shop", str(folder.path))
    assert plain(project.tree)["services"] == {"web": {"image": "web", "user": "near2"}}
    assert project.warnings == ("using compose.yaml, not docker-compose.yml",)


def test_named_files_replace_the_default_ones(folder: Folder):
    folder.write({"compose.yaml": "unused", "compose.override.yml": "unused", "a/a.yml": WEB, "b.yml": "# empty\n"})
    assert folder.load(files=("a/a.yml", "b.yml")).directory == str(folder.path / "a")
    assert folder.load(files=("a/a.yml",), directory=".").name == "shop"
    folder.write({".env": "COMPOSE_PATH_SEPARATOR=,\nCOMPOSE_FILE=b.yml,a/a.yml"})
    assert folder.load().files == ("b.yml", "a/a.yml")


def test_missing_files_are_named(folder: Folder):
    assert "no Compose file in" in folder.error()
    assert "cannot read a.yml: No such file" in folder.error(files=("a.yml",))
    assert "cannot read b.env" in folder.write({"compose.yaml": WEB}).error(env_files=("b.env",))
    assert "c is not a directory" in folder.error(directory="c")


def test_the_environment_overrides_env_files_which_replace_dot_env(folder: Folder, monkeypatch: pytest.MonkeyPatch):
    folder.write(
        {"compose.yaml": WEB + "    user: ${V1-}${V2-}${V3-}", ".env": "V1=dot", "a": "V2=a\nV3=a", "b": "V2=b"}
    )
    monkeypatch.setenv("V3", "own")
    assert folder.services()["web"]["user"] == "dotown"
    assert folder.services(env_files=("a", "b"))["web"]["user"] == "bown"
    monkeypatch.setenv("COMPOSE_DISABLE_ENV_FILE", "1")
    assert folder.services()["web"]["user"] == "own"
    monkeypatch.setenv("COMPOSE_ENV_FILES", "b,a")
    assert folder.services()["web"]["user"] == "aown"


def test_the_name_comes_from_the_flag_the_variable_the_file_or_the_directory(folder: Folder):
    def names(**options: str) -> tuple[str, str, str]:
        project = folder.load(**options)
        return project.name, project.default_name, plain(project.tree)["services"]["web"]["user"]

    web = WEB + "    user: ${COMPOSE_PROJECT_NAME}\n"
    folder.write({"compose.yaml": web, "_My Shop.2_/compose.yaml": web, "数据/compose.yaml": web})
    assert names(directory="_My Shop.2_") == ("myshop2",) * 3
    assert "has no ASCII letter or digit" in folder.error(directory="数据")
    folder.write({"compose.override.yml": "name: ${NAME:-Store}"})
    assert names() == ("store",) * 3
    folder.write({".env": "COMPOSE_PROJECT_NAME=prod"})
    assert names(name="review-1") == ("review-1", "prod", "review-1")
    assert 'invalid project name "Review" in --name' in folder.error(name="Review")


def test_the_name_needs_no_required_variable(folder: Folder):
    folder.write({"compose.yaml": WEB + "    user: ${WHO:?}\n"})
    assert load_project_name(ProjectOptions()) == "shop"
    assert folder.error().startswith("compose.yaml:4:11: required variable WHO")


def test_profiles_select_services(folder: Folder):
    folder.write({"compose.yaml": WEB + "  a: {image: a, profiles: [x, y]}\n  b: {image: b, profiles: [z]}\n"})
    assert folder.load().inactive_services == {"a", "b"}
    assert list(folder.services(profiles=("*",))) == ["web", "a", "b"]
    assert list(folder.services(services=("b",))) == ["web", "b"]
    folder.write({".env": "COMPOSE_PROFILES=other, y"})
    assert list(folder.services()) == ["web", "a"]
    assert list(folder.services(profiles=("z",))) == ["web", "b"]


def test_only_a_required_dependency_must_be_active(folder: Folder):
    database = "  db: {image: db, profiles: [local], env_file: missing.env}\n"
    folder.write({"compose.yaml": f"{WEB}    depends_on: {{db: {{required: false}}}}\n{database}"})
    assert folder.stack().services[0].depends_on == ()
    folder.write({"compose.yaml": f"{WEB}    depends_on: [db]\n{database}"})
    assert folder.error().startswith("compose.yaml:4:18: services.web.depends_on: the service db is in no active")
    assert "--profile local" in folder.error()
    assert "no service is in an active profile" in folder.write({"compose.yaml": f"services:\n{database}"}).error()


def test_env_files_have_the_values_that_compose_gives_them(folder: Folder):
    service = """\
    env_file: [a.env, {path: none.env, required: false}, {path: raw.env, format: raw}]
    environment: [OWN=own, UNSET, PASSED]
    label_file: labels
    labels: [b=own]
"""
    variables = 'OWN=file\nUNSET=file\nCOLOR=#fff\n1ST="a b" # c\nHASH=$2y$05$abc\nURL=${OWN}/${PASSED}/${COLOR}\n'
    folder.write({"compose.yaml": WEB + service, ".env": "PASSED=dot", "a.env": variables, "raw.env": "RAW='$x' # y"})
    project = folder.write({"labels": "a='1'\nb=2"}).load()

    web = plain(project.tree)["services"]["web"]
    assert web["environment"] == {
        "UNSET": None,
        "OWN": "own", "PASSED": "dot", "COLOR": "#fff", "1ST": "a b", "HASH": "$2y$05", "URL": "own/dot/#fff",
        "RAW": "'$x' # y",
    }  # fmt: skip
    assert web["labels"] == {"a": "1", "b": "own"}
    assert project.warnings == ("a.env:5:1: variable abc is not set: using an empty string",)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_from_windows_are_read_like_clean_ones(folder: Folder, encoding: str):
    files = {
        "compose.yaml": "include: [a.yml]\n",
        "a.yml": "services:\n  web:\n    extends: {file: b.yml, service: web}\n    env_file: a.env\n",
        "b.yml": WEB + "    command: |\n      echo\n      ${WORD}\n",
        ".env": "WORD=é\n",
        "a.env": 'A="1\n2"\nB=3\n',
    }
    clean = folder.write(files).stack().services
    for name, text in files.items():
        (folder.path / name).write_bytes(text.replace("\n", "\r\n").encode(encoding))
    assert folder.stack().services == clean
    assert clean[0].task_template.container_spec.args == ("echo", "é")
