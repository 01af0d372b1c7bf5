"""The parts of `pyswarm compose` that need no cluster. tests/e2e/projects/test_verbs.py runs the verbs on a lab."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml
from lib.fakes.control import FakeControl
from lib.specs.builders import a_revision, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.commands.compose.selection import select
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.library.projects.pipeline import translate_project
from pyswarm.cli.library.projects.running.selected import selected_members
from pyswarm.cli.library.projects.running.watching import changed_paths, read_stamps, undelivered_files, watched_paths
from pyswarm.cli.library.projects.selection import (
    in_dependency_order,
    without_absent_dependencies,
    without_other_payloads,
)
from pyswarm.cli.library.projects.summary import summarize_services
from pyswarm.cli.library.projects.volumes.takeover import with_project_label
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.view.services.project_containers import container_state, current_task
from pyswarm.common.specs.differences import differences
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import control_pb2 as pb

LONG = "a-service-with-a-name-that-is-much-too-long-for-a-single-label-in-dns"
FILE = f"""
name: shop
services:
  web:
    build: app
    ports: [22:22]
    environment: [PRICE=5$$, "TAG=${{TAG:-1}}"]
    depends_on: {{db.main: {{condition: service_started}}}}
  db.main: {{image: "r.test/db:1", volumes: ["data:/data", "./conf:/conf:ro"]}}
  guest: {{image: "r.test/guest:1", network_mode: "service:web"}}
  {LONG}: {{image: "r.test/long:1", network_mode: host}}
  debug: {{image: "r.test/debug:1", profiles: [tools]}}
volumes: {{data: }}
"""


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    write({"compose.yaml": FILE, "app/Dockerfile": "FROM scratch\n", "app/.dockerignore": "out\n", "conf/a": ""})
    return tmp_path


def write(files: dict[str, str]) -> None:
    for path, text in files.items():
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).write_text(text)


def deployed(project: str = "shop") -> list[ServiceRow]:
    specs = translate_project(load_project(ProjectOptions(profiles=("tools",))), DeployedMounts()).stack.services
    return [ServiceRow(replace(a_service(s.name), spec=with_project_label(s, project)), 1, 1) for s in specs]


@pytest.mark.parametrize("options", [ProjectOptions(), ProjectOptions(name="shop")])
def test_short_names_resolve_with_and_without_the_file(options: ProjectOptions) -> None:
    members = selected_members(select(options, ["web", "guest", "db.main", LONG]), deployed())
    assert [(member.key, member.row.spec.name[:12], member.container) for member in members] == [
        (LONG, "shop_a-servi", ""),
        ("db.main", "shop_db_main", ""),
        ("guest", "shop_web", "guest"),
        ("web", "shop_web", "web"),
    ]
    for typo in ("wbe", "shop_web"):
        with pytest.raises(NotFound) as error:
            selected_members(select(options, [typo]), deployed())
        assert error.value.remedy == "Did you mean web?"


def test_the_file_selects_its_active_profiles_and_not_another_projects_stack() -> None:
    selection = select(ProjectOptions())
    keys = [member.key for member in selected_members(selection, deployed(), with_orphans=True)]
    assert keys == [LONG, "db.main", "debug", "guest", "web"]
    assert "debug" not in [member.key for member in selected_members(selection, deployed())]
    with pytest.raises(FailedPrecondition):
        selected_members(selection, deployed("other"))


def test_dependencies_come_in_an_earlier_group() -> None:
    groups = in_dependency_order([row.service for row in deployed()], {"shop_web", "shop_db_main", "shop_debug"})
    assert [[service.spec.name for service in group] for group in groups] == [
        ["shop_db_main", "shop_debug"],
        ["shop_web"],
    ]


def test_a_replica_is_shown_by_the_task_that_serves() -> None:
    service = a_service("web")
    old, new = (a_task(service=service, state=state) for state in (TaskState.RUNNING, TaskState.PREPARING))
    assert current_task([old, new]) is old
    waiting = replace(new, start_after=new.created_at + 5)
    assert [container_state(task) for task in (old, new, waiting)] == ["running", "created", "restarting"]


def test_ps_names_the_services_that_wait_only_on_standard_error(pyswarm: Any, control: FakeControl) -> None:
    for key, state in (("db", TaskState.PENDING), ("web", TaskState.RUNNING)):
        service = a_service(f"shop_{key}")
        service = replace(service, spec=replace(service.spec, labels={STACK_LABEL: "shop"}))
        control.add(service, a_revision(service), a_task(key, service=service, state=state))
    table = pyswarm.run("compose", "-p", "shop", "ps")
    assert [line.split()[0] for line in table.out.splitlines()] == ["NAME", "shop_web.1"]
    assert table.err == "Waiting to start: db. Add --all for details.\n"
    for option in ("--all", "--quiet", "--services", "--format=json", "--status=running"):
        assert pyswarm.run("compose", "-p", "shop", "ps", option).err == ""


def test_the_plan_names_the_aliases_that_change_with_the_replicas() -> None:
    def spec_of(**keys: Any) -> ServiceSpec:
        services = {"web": {"image": "r.test/web:1", **keys}}
        write({"compose.yaml": json.dumps({"name": "shop", "services": services, "networks": {"back": {}}})})
        return translate_project(load_project(ProjectOptions()), DeployedMounts()).stack.services[0]

    def reasons(**keys: Any) -> set[str]:
        old, new = spec_of(), spec_of(**keys)
        planned = pb.PlannedService(change=pb.StackChange(name=new.name), differences=differences(old, new))
        (summary,) = summarize_services(
            [new], pb.StackPlan(services=[planned]), {old.name: old}, unbuilt=(), restarted={}
        )
        return set(summary.reasons)

    assert reasons(healthcheck={"test": ["CMD", "true"]}) == {"healthcheck"}
    assert reasons(scale=2) == {"replicas", "DNS aliases"}
    assert reasons(networks=["back"]) == {"networks"}
    assert reasons(networks={"default": {"driver_opts": {"a": "b"}}}) == {"networks"}


def test_config_lists_parts_with_the_options_before_the_verb(pyswarm: Any) -> None:
    write({"more.yaml": "services: {extra: {image: r.test/extra}}"})
    files = ("-f", "compose.yaml", "-f=more.yaml", "--profile", "tools")
    assert pyswarm.ok("compose", *files, "config", "--services").split()[-2:] == ["debug", "extra"]
    assert pyswarm.ok("compose", "config", "--images", "web").split() == ["shop_web", "r.test/db:1"]
    assert pyswarm.ok("compose", "config", "--volumes") == "data\n"
    assert pyswarm.ok("compose", "config", "--profiles") == "tools\n"


def test_config_prints_a_file_that_means_the_same_in_another_folder(pyswarm: Any, folder: Path) -> None:
    document = yaml.safe_load(pyswarm.ok("compose", "-p", "copy", "config"))
    web = document["services"]["web"]
    assert (document["name"], web["ports"], web["environment"]) == ("copy", ["22:22"], {"PRICE": "5$$", "TAG": "1"})
    assert web["build"]["context"] == str(folder / "app")
    (folder / "elsewhere").mkdir()
    pyswarm.ok("compose", "-p", "copy", "config", "-o", "elsewhere/compose.yaml")
    assert yaml.safe_load(pyswarm.ok("compose", "-f", "elsewhere/compose.yaml", "config")) == document


def test_config_quietly_checks_what_up_would_refuse(pyswarm: Any) -> None:
    assert pyswarm.ok("compose", "config", "-q") == ""
    write({"compose.yaml": FILE.replace("22:22", "22:x")})
    assert "compose.yaml:6" in pyswarm.fails("compose", "config", "-q")


@pytest.mark.parametrize("words", ["build --push", "config --no-interpolate", "--dry-run stop"])
def test_what_cannot_apply_is_refused_by_name(pyswarm: Any, words: str) -> None:
    result = pyswarm.run("compose", *words.split())
    assert result.status == 125
    assert next(word for word in words.split() if word.startswith("--")) in result.err


def test_a_missing_verb_names_its_alternative(pyswarm: Any) -> None:
    assert "up --scale" in pyswarm.fails("compose", "scale", "web=2")


def noticed(files: list[str]) -> set[str]:
    watched = watched_paths(load_project(ProjectOptions()), ["web", "db.main"])
    before = read_stamps(watched)
    write(dict.fromkeys(files, "# changed\n"))
    return {Path(path).relative_to(Path.cwd()).as_posix() for path in changed_paths(before, read_stamps(watched))}


def test_watch_notices_files_mounts_and_contexts_but_not_what_is_ignored() -> None:
    watched = ["compose.yaml", ".env", "compose.override.yaml", "conf/new/b", "app/main.py"]
    assert noticed([*watched, "README.md", "app/out/x", "conf/.a.swp", "app/.git/index"]) == set(watched)


def test_develop_watch_replaces_a_services_context() -> None:
    rules = "[{path: app/src, ignore: [tests]}, {path: app/lib, include: '*.go'}]"
    write({"compose.yaml": FILE.replace("build: app", f"build: app\n    develop: {{watch: {rules}}}")})
    watched = ["app/src/a", "app/lib/b.go", "app/Dockerfile"]
    assert noticed([*watched, "app/other", "app/src/tests/a", "app/lib/b.txt"]) == set(watched)


def test_watch_knows_the_synced_files_that_no_mount_and_no_copy_delivers() -> None:
    rules = [{"path": path, "action": "sync", "target": "/t"} for path in ("app", "conf", "other")]
    web = {"build": "app", "volumes": ["./conf:/c"], "develop": {"watch": [*rules, {"path": "x", "action": "rebuild"}]}}
    write({"compose.yaml": json.dumps({"services": {"web": web}}), "app/Dockerfile": "FROM scratch\nCOPY src /src\n"})
    write(dict.fromkeys(("app/src/a", "app/static/b", "app/out/c", "other/d", "x/e"), ""))
    expected = {str(Path(path).absolute()) for path in ("app/static/b", "other/d")}
    assert undelivered_files(load_project(ProjectOptions()), ["web"]) == {"web": expected}


def test_json_has_the_long_syntax_and_deploys_the_same(pyswarm: Any) -> None:
    ports = [80, "127.0.0.1:53-54:53-54/udp", {"target": 81, "published": 8081}, "shop.example.com:80/https"]
    web = {"image": "r.test/web", "ports": ports, "volumes": ["/cache", "data:/d:nocopy", "./conf:/c:ro,z"]}
    write({"compose.yaml": json.dumps({"name": "shop", "services": {"web": web}, "volumes": {"data": {}}})})
    before, text = deployed(), pyswarm.ok("compose", "config", "--format=json")
    web = json.loads(text)["services"]["web"]
    assert [port.get("published") for port in web["ports"][:4]] == [None, "53", "54", "8081"]
    assert [mount["type"] for mount in web["volumes"]] == ["volume", "volume", "bind"]
    write({"compose.yaml": text})
    assert deployed() == before


@pytest.mark.parametrize(
    ("keys", "no_deps", "expected"),
    [([], False, "db guest other web"), (["web"], False, "db guest web"), (["guest"], True, "guest web")],
)
def test_only_the_selected_services_need_their_secrets(keys: list[str], no_deps: bool, expected: str) -> None:
    own = {"web": {}, "guest": {"network_mode": "service:web", "depends_on": ["db"]}, "db": {}, "other": {}}
    services = {key: {"image": "r.test/a", "secrets": [key], **more} for key, more in own.items()}
    secrets = {key: {"environment": f"SECRET_{key}"} for key in services}
    write({"compose.yaml": json.dumps({"name": "s", "services": services, "secrets": secrets})})
    write({".env": "".join(f"SECRET_{key}=1\n" for key in expected.split())})
    project = without_other_payloads(load_project(ProjectOptions()), keys, no_deps=no_deps)
    stack = translate_project(project, DeployedMounts()).stack
    assert sorted(secret.name.removeprefix("s_") for secret in stack.secrets) == expected.split()


def test_no_deps_drops_only_the_dependencies_that_do_not_exist() -> None:
    web, db = (row.spec for row in deployed()[:2])
    assert web.depends_on
    assert without_absent_dependencies([web], [db.name]) == without_absent_dependencies([web, db], [])[:1] == [web]
    assert without_absent_dependencies([web], [])[0].depends_on == ()


def test_verbose_is_accepted_and_says_where_the_details_are(pyswarm: Any) -> None:
    result = pyswarm.run("compose", "--verbose", "config", "--volumes")
    assert (result.status, result.out, "pyswarm why" in result.err) == (0, "data\n", True)
