"""Which mounts of a Compose project are shipped and which are data, from real folders to service specs."""

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from pyswarm.cli.projects.build_inputs import read_inputs, read_recipe
from pyswarm.cli.projects.builds import ImageBuild
from pyswarm.cli.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.cli.projects.mounts import DeployedMounts, Upload, file_images, inspect_sources, plan_mounts, sources
from pyswarm.cli.projects.mounts.volume_names import data_volume_name, path_of_volume
from pyswarm.cli.projects.pipeline import translate_project
from pyswarm.common.dockerfile.patterns import walk
from pyswarm.common.values.volume_name import is_volume_name
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import Mount, mounts_of
from pyswarm.proto.model.states import MountType


class Planned:
    def __init__(self, folder: Path, deployed: DeployedMounts, *, start_empty: bool) -> None:
        project = load_project(ProjectOptions(files=(str(folder / "compose.yaml"),)))
        self.plan = plan_mounts(project, inspect_sources(project), deployed, start_empty=start_empty)
        self.stack = parse_project(self.plan.project)
        self.mounts = {
            f"{spec.name.removeprefix('shop_')}:{mount.target}": mount
            for spec in self.stack.services
            for mount in mounts_of(spec.task_template)
        }
        self.kinds = [row.kind for row in self.plan.rows]

    def running(self) -> DeployedMounts:
        mounts = tuple(mount for mount in self.mounts.values() if mount.type is MountType.VOLUME and mount.source)
        return DeployedMounts(frozenset(mount.source for mount in mounts), mounts)

    def after_down(self) -> DeployedMounts:
        return DeployedMounts(self.running().volumes)

    def build(self, key: str) -> ImageBuild:
        mount = self.mounts[key]
        return next(build for build in self.plan.builds if build.name in (mount.source, mount.seed_image))

    def digest(self, key: str) -> str:
        return read_inputs(read_recipe(self.build(key)), {}).digest

    def sent(self, key: str) -> set[str]:
        """Return the files in the image or seed of a mount."""
        build = self.build(key)
        top = Path(build.context)

        def children(path: str) -> list[tuple[str, bool]]:
            return [(entry.name, entry.is_dir(follow_symlinks=False)) for entry in os.scandir(top / path)]

        return {path for path in walk(children, without=build.ignored or ()) if not (top / path).is_dir()}


class Folder:
    def __init__(self, path: Path) -> None:
        self.path = path
        path.mkdir()

    def write(self, files: Mapping[str, str]) -> None:
        """A name that ends with a slash is an empty directory."""
        for name, text in files.items():
            (self.path / name if name.endswith("/") else (self.path / name).parent).mkdir(parents=True, exist_ok=True)
            if not name.endswith("/"):
                (self.path / name).write_text(text)

    def track(self, files: Mapping[str, str]) -> None:
        self.write(files)
        for arguments in (["init", "-q"], ["add", "-f", *files]):
            subprocess.run(["git", *arguments], cwd=self.path, check=True)

    def plan(
        self,
        deployed: DeployedMounts | None = None,
        *,
        start_empty: bool = False,
        top: Mapping[str, Any] | None = None,
        **services: list[Any] | dict[str, Any],
    ) -> Planned:
        """Each service is its list of mounts, or its keys. Without services, the file is left as it is."""
        if services:
            entries = {
                name: {"image": "registry.test/app", **({"volumes": keys} if isinstance(keys, list) else keys)}
                for name, keys in services.items()
            }
            self.write({"compose.yaml": json.dumps({"services": entries, **(top or {})})})
        return Planned(self.path, deployed or DeployedMounts(), start_empty=start_empty)


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("PWD", str(tmp_path / "shop"))
    return Folder(tmp_path / "shop")


CASES = [
    ("./site:/www", {}, "data"),
    ("./site:/www", {"site/": ""}, "data"),
    ("./site:/www", {"site/.gitkeep": "", "site/README.md": "x"}, "data"),
    ("./site:/www", {"site/index.html": "x", ".gitignore": "site/"}, "data"),
    ("./site:/www", {"site/index.html": "x", "site/.gitignore": "*"}, "data"),
    ("./site:/www", {"site/index.html": "x", "site/a.png": "x", "site/b.png": "x", "site/c.png": "x"}, "files"),
    ("./dist:/www", {"dist/index.html": "x", ".gitignore": "dist"}, "files"),
    ("./certs:/certs:ro", {"certs/a.pem": "x", ".gitignore": "certs"}, "files"),
    ("./conf.d:/etc/mysql/conf.d:ro", {}, "files"),
    ("./data:/srv", {"data/main.py": "x"}, "data"),
    ("./data:/srv:ro", {"data/x": "x"}, "data"),
    ("./pg:/srv", {"pg/PG_VERSION": "16", "pg/postgresql.conf": "x"}, "data"),
    ("./config:/config", {"config/app.yaml": "x", "config/home.db": "x"}, "data"),
    ("./config:/config", {"config/app.yaml": "x"}, "files"),
    ("./store:/srv", {"store/users.json": "x"}, "data"),
    (".:/data", {"server.properties": "x"}, "data"),
    ("./zigbee:/app/data", {"zigbee/configuration.yaml": "x"}, "data"),
    ("./boards:/var/lib/grafana/dashboards", {"boards/a.json": "x"}, "files"),
    ("./app:/data", {"app/main.py": "x"}, "files"),
    ("./db:/docker-entrypoint-initdb.d", {"db/init.sql": "x"}, "files"),
    ("./db:/app/db", {"db/schema.rb": "x"}, "files"),
    ("./data/nginx:/etc/nginx/sites", {"data/nginx/default": "x"}, "files"),
    ("./nginx.conf:/etc/nginx/nginx.conf", {"nginx.conf": "x"}, "files"),
    ("./.env.db:/app/.env", {".env.db": "A=1", ".gitignore": ".env*"}, "files"),
    ("./app.db:/app.db", {"app.db": "x"}, "data"),
    ("./app.db:/app.db:ro", {"app.db": "x"}, "files"),
    ("./main:/main", {"main": "SQLite format 3\0"}, "data"),
    ("./acme.json:/etc/traefik/acme.json", {"acme.json": "{}"}, "data"),
    ("./users.json:/users.json", {"users.json": ""}, "data"),
    ("./app.log:/app.log", {}, "data"),
    ("./data.ms:/data.ms", {}, "data"),
    ("/srv/media:/media", {}, "host"),
]


@pytest.mark.parametrize("has_git", [False, True], ids=["no git", "git"])
@pytest.mark.parametrize(("mount", "files", "kind"), CASES)
def test_a_source_is_classified_by_content_name_and_use(
    folder: Folder, mount: str, files: dict[str, str], kind: str, has_git: bool
) -> None:
    if has_git:
        folder.track({"LICENSE": "x"})
    folder.write(files)
    assert folder.plan(web=[mount]).kinds == [kind]


def test_unknown_files_are_shipped_only_if_git_tracks_them(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    folder.write({"things/a.bin": "x"})
    assert folder.plan(web=["./things:/things"]).kinds == ["data"]
    folder.track({"things/a.bin": "x"})
    monkeypatch.setenv("PATH", "")
    assert folder.plan().kinds == ["files"]


def test_every_spelling_of_a_path_is_one_volume(folder: Folder) -> None:
    volumes = {"bound": {"driver_opts": {"type": "none", "o": "bind", "device": "${PWD}/data"}}}
    spellings = ["./data/", "${PWD}/data", f"{folder.path}/x/../data", "../shop/data", "bound"]
    planned = folder.plan(web=[f"{text}:/{index}" for index, text in enumerate(spellings)], top={"volumes": volumes})

    assert [mount.source for mount in planned.mounts.values()] == ["shop_dir.data"] * 5
    assert all(mount.single_node and mount.no_copy and not mount.seed_image for mount in planned.mounts.values())


def test_volume_names_are_fixed_valid_and_distinct() -> None:
    paths = ["data/db", "../x", "~/x", ".", "data--db", "data-/db", "data/-db", "data db", "é", "x" * 300, "/x", "x"]
    names = [data_volume_name("shop", path, is_file=False) for path in paths]

    assert names[:4] == ["shop_dir.data--db", "shop_dir-up1.x", "shop_dir-home.x", "shop_dir"]
    assert len(set(names)) == len(paths)
    assert all(map(is_volume_name, names))
    assert all(path_of_volume("shop", name) in (None, (path, False)) for path, name in zip(paths, names, strict=True))


@pytest.mark.parametrize("path", ["site", "my site"])
def test_data_stays_data_whatever_a_later_checkout_holds(folder: Folder, path: str) -> None:
    first = folder.plan(web=[f"./{path}:/www"])
    folder.track({f"{path}/index.php": "x"})

    running, after_down = folder.plan(first.running()), folder.plan(first.after_down())

    assert running.stack.services == first.stack.services
    assert "the change is not deployed" in running.stack.warnings[0]
    assert after_down.mounts["web:/www"].source == first.mounts["web:/www"].source
    assert not after_down.plan.builds


def test_only_the_override_turns_data_into_files(folder: Folder) -> None:
    first = folder.plan(web=["./site:/www"])
    folder.track({"site/index.html": "x"})

    planned = folder.plan(first.running(), web=["./site:/www"], top={"x-pyswarm": {"./site": "files"}})

    assert planned.kinds == ["files"]
    assert "shop_dir.site is kept" in planned.plan.rows[0].reason


def test_overrides_apply_to_every_mount_of_a_path(folder: Folder) -> None:
    folder.track({"src/main.py": "x"})
    data = {"type": "bind", "source": "./src", "target": "/src", "x-pyswarm": "data"}

    assert folder.plan(web=["./src:/src"], job=[data]).kinds == ["data", "data"]
    host = folder.plan(web=["./src:/src"], top={"x-pyswarm": {"./src": "host", "./typo": "data"}})
    assert host.mounts["web:/src"] == Mount(MountType.BIND, f"{folder.path}/src", "/src")
    assert "./typo is ignored" in host.stack.warnings[0]
    with pytest.raises(InvalidStackFile, match=r"declares \./src as data, but as files"):
        folder.plan(job=[data], top={"x-pyswarm": {"./src": "files"}})


def test_an_included_files_overrides_are_relative_to_it(folder: Folder) -> None:
    included = {
        "services": {"db": {"image": "registry.test/db", "volumes": ["./src:/src"]}},
        "x-pyswarm": {"./src": "data"},
    }
    folder.write({"db/compose.yaml": json.dumps(included), "db/src/main.py": "x"})

    assert folder.plan(web=[], top={"include": ["db/compose.yaml"]}).mounts["db:/src"].source == "shop_dir.db--src"


def test_a_seed_is_kept_unchanged_and_an_edit_is_reported(folder: Folder) -> None:
    folder.track({"data/a.csv": "1", "data/.gitkeep": ""})
    first = folder.plan(web=["./data:/data"])
    assert first.sent("web:/data") == {"a.csv"}
    assert not first.plan.uploads

    folder.write({"data/local": "x"})
    unchanged = folder.plan(first.running())
    assert unchanged.stack.services == first.stack.services
    assert not unchanged.plan.builds
    assert not unchanged.plan.uploads
    assert not unchanged.stack.warnings

    folder.write({"data/a.csv": "2"})
    edited = folder.plan(first.running())
    assert edited.stack.services == first.stack.services
    assert "./data has changed" in edited.stack.warnings[0]


def test_untracked_data_needs_a_confirmation_or_is_left_out(folder: Folder) -> None:
    folder.track({"data/a.csv": "1", ".gitignore": "data/pg\n"})
    folder.write({"data/pg/base/1": "123", "data/pg/base/2": "45"})

    planned, empty = folder.plan(web=["./data:/data"]), folder.plan(start_empty=True)

    assert planned.plan.uploads == (Upload("./data", "shop_dir.data", 2, 5),)
    assert planned.sent("web:/data") == {"a.csv", "pg/base/1", "pg/base/2"}
    assert not empty.plan.uploads
    assert empty.sent("web:/data") == {"a.csv"}


def test_a_state_file_is_the_only_file_of_its_volume(folder: Folder) -> None:
    folder.write({"app.db": "mine", "other": "x"})
    planned = folder.plan(web=["./app.db:/srv/app.db", "./acme.json:/acme.json"])

    database = planned.mounts["web:/srv/app.db"]
    assert (database.source, database.subpath) == ("shop_file.app.db", "app.db")
    assert planned.sent("web:/srv/app.db") == {"app.db"}
    assert len(planned.plan.uploads) == 1
    assert "--chmod=600" in (planned.build("web:/acme.json").dockerfile_text or "")
    assert folder.plan(start_empty=True).sent("web:/srv/app.db") == set()


@pytest.mark.parametrize("files", [{}, {"nginx.conf/": ""}])
def test_a_missing_configuration_file_is_refused(folder: Folder, files: dict[str, str]) -> None:
    folder.write(files)
    with pytest.raises(InvalidStackFile, match=r"services\.web\.volumes: \./nginx\.conf .* is mounted like a file"):
        folder.plan(web=["./nginx.conf:/etc/nginx/nginx.conf"])


def test_a_folder_that_one_service_writes_and_another_reads_is_data_unless_it_is_code(folder: Folder) -> None:
    folder.track({"site/index.html": "x", "src/index.php": "x"})
    planned = folder.plan(app=["./site:/site", "./src:/src"], web=["./site:/site:ro", "./src:/src:ro"])

    assert planned.kinds == ["data", "files"] * 2
    assert planned.mounts["app:/site"].seed_image == planned.mounts["web:/site"].seed_image != ""
    assert planned.mounts["app:/src"].writable
    assert not planned.mounts["web:/src"].writable


def test_nested_data_stays_where_it_was_first_deployed(folder: Folder) -> None:
    def places(planned: Planned) -> dict[str, tuple[str, str]]:
        return {key: (mount.source, mount.subpath) for key, mount in planned.mounts.items()}

    both = folder.plan(app=["./data:/data"], db=["./data/db:/db"])
    assert places(both) == {"app:/data": ("shop_dir.data", ""), "db:/db": ("shop_dir.data", "db")}
    assert places(folder.plan(both.after_down(), db=["./data/db:/db"])) == {"db:/db": ("shop_dir.data", "db")}

    inner_first = folder.plan(db=["./data/db:/db"])
    assert places(folder.plan(inner_first.after_down(), app=["./data:/data"], db=["./data/db:/db"])) == {
        "app:/data": ("shop_dir.data", ""),
        "app:/data/db": ("shop_dir.data--db", ""),
        "db:/db": ("shop_dir.data--db", ""),
    }


def test_a_database_file_that_is_mounted_alone_gets_a_warning_until_it_is_deployed(folder: Folder) -> None:
    folder.write({"app.db": "x", "data/other.db": "x"})
    first = folder.plan(web=["./app.db:/app.db", "./data:/data", "./acme.json:/acme.json"])
    (warning,) = first.stack.warnings
    assert "./app.db is a database file in a mount of its own" in warning
    later = folder.plan(first.running())
    assert not later.stack.warnings
    assert "a journal beside it is not kept" in later.plan.rows[0].reason


def test_configuration_inside_a_data_directory_is_shipped(folder: Folder) -> None:
    folder.write({"data/nginx.conf": "x", "data/cert.pem": "x"})
    planned = folder.plan(app=["./data:/data"], web=["./data/nginx.conf:/nginx.conf:ro", "./data/cert.pem:/c.pem:ro"])
    assert planned.kinds == ["data", "files", "data"]


def test_the_project_directory_is_shipped_without_its_data_and_ignored_files(folder: Folder) -> None:
    folder.track({"app.js": "x", ".gitignore": "node_modules\ndist\n.env\n*.pem\n*.db\npg\n"})
    folder.write(dict.fromkeys(["node_modules/a/b.js", "dist/a.js", "id.pem", "app.db", "app.db-wal", "new.js"], "x"))
    folder.write({".env": "", "data/a": "x", "pg/PG_VERSION": "16", "__pycache__/a.pyc": "x"})
    os.mkfifo(folder.path / "pipe")

    planned = folder.plan(web=[".:/app"], db=["./pg:/var/lib/postgresql/data"])

    assert planned.sent("web:/app") == {".env", ".gitignore", "app.js", "compose.yaml", "dist/a.js", "new.js"}
    assert [key for key in planned.mounts if key.startswith("web")] == ["web:/app", "web:/app/app.db", "web:/app/data"]
    assert "with .env, which git ignores; without id.pem, node_modules" in planned.plan.rows[0].reason
    included = folder.plan(web=[".:/app"], top={"x-pyswarm": {"./node_modules": "files"}})
    assert "node_modules/a/b.js" in included.sent("web:/app")


def test_data_inside_shipped_code_is_mounted_also_from_a_checkout_that_lacks_it(folder: Folder) -> None:
    folder.write({"app.py": "x", "app.db": "x"})
    first = folder.plan(web=[".:/app"])
    (folder.path / "app.db").unlink()
    folder.write({".gitignore": "/data\n"})

    assert list(folder.plan(first.after_down()).mounts) == ["web:/app", "web:/app/app.db", "web:/app/data"]


def test_untracked_storage_inside_configuration_or_code_is_data(folder: Folder) -> None:
    folder.write(dict.fromkeys(["mqtt/config/a.conf", "mqtt/data/a", "src/a.php", "src/data/a.json"], "x"))
    folder.write({"src/public/uploads/a.png": "x"})
    planned = folder.plan(web=["./mqtt:/mqtt", "./src:/src"])

    assert [row.target for row in planned.plan.rows if row.kind == "data"] == ["/mqtt/data", "/src/public/uploads"]


def test_a_parent_directory_does_not_ship_the_projects_data(folder: Folder) -> None:
    folder.write({"../package.json": "{}", "state/a": "x"})
    planned = folder.plan(web=["..:/app:ro"], db=["./state:/state"])
    assert planned.sent("web:/app") == {"package.json", "shop/compose.yaml"}


def test_an_edit_changes_only_the_images_of_the_services_that_mount_the_file(folder: Folder) -> None:
    folder.write({f"conf/{number} [$x].conf": "x" for number in range(20)})
    mounts = [f"./conf/{number} [$$x].conf:/{number}" for number in range(20)]
    planned = folder.plan(a=mounts[:19], b=mounts[19:], c=mounts[19:])
    before = planned.digest("a:/0"), planned.digest("b:/19")

    folder.write({"conf/19 [$x].conf": "edited", "conf/unmounted.conf": "x"})

    assert len(planned.plan.builds) == 2
    assert planned.sent("c:/19") == {"conf/19 [$x].conf"}
    assert folder.plan().stack.services == planned.stack.services
    assert planned.digest("a:/0") == before[0]
    assert planned.digest("b:/19") != before[1]


def test_links_and_sources_outside_the_project_are_followed(folder: Folder) -> None:
    folder.write({"../shared/real.conf": "x", "../shared/other": "x", "../home/.app/a.conf": "x"})
    (folder.path / "app.conf").symlink_to("../shared/real.conf")
    planned = folder.plan(web=["./app.conf:/app.conf", "~/.app:/home:ro"])

    assert planned.sent("web:/app.conf") == {planned.mounts["web:/app.conf"].subpath} == {"real.conf"}
    assert planned.sent("web:/home") == {"a.conf"}
    assert "from your home directory" in planned.stack.warnings[0]


def test_what_cannot_be_sent_is_refused(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    folder.write({"src/a.py": "x", "src/b.py": "x", "src/c.py": "x", "data/private": "x"})
    (folder.path / "broken").symlink_to("nowhere")
    os.mkfifo(folder.path / "pipe")
    (folder.path / "data/private").chmod(0o600)
    monkeypatch.setattr(os, "access", lambda path, mode: False)  # the tests run as root
    for module in (sources, file_images):
        monkeypatch.setattr(module, "FILES_MAX", 2)

    for source, cause in [("broken", "link"), ("pipe", "socket"), ("src", "more than 2 files"), ("data", "permission")]:
        with pytest.raises(InvalidStackFile, match=cause):
            folder.plan(web=[f"./{source}:/target"])
    assert not folder.plan(start_empty=True).plan.builds


def test_anonymous_volumes_get_names_unless_they_mask_the_image(folder: Folder) -> None:
    folder.write({"app.js": "x", "node_modules/a.js": "x"})
    planned = folder.plan(web=[".:/app", "/app/node_modules"], db=["/var/lib/db"])

    assert planned.mounts["web:/app/node_modules"] == Mount(MountType.VOLUME, "", "/app/node_modules")
    assert planned.sent("web:/app") == {"app.js", "compose.yaml"}
    assert planned.mounts["db:/var/lib/db"].source.endswith("-{{.Task.Slot}}")


def test_only_plain_local_volumes_are_kept_on_one_node(folder: Folder) -> None:
    nfs = {"driver_opts": {"type": "nfs", "device": ":/x", "o": "addr=nfs.test"}}
    volumes = {"plain": None, "nfs": nfs, "other": {"external": True}, "each": {}, "off": {"x-single-node": False}}
    agent = {"volumes": ["each:/each", "./state:/state"], "deploy": {"mode": "global"}}
    planned = folder.plan(web=[f"{key}:/{key}" for key in volumes], agent=agent, top={"volumes": volumes})

    assert [key for key, mount in planned.mounts.items() if mount.single_node] == ["web:/plain"]


def test_every_mount_of_a_volume_gets_the_seed_that_one_of_them_names(folder: Folder) -> None:
    seeded = {"type": "volume", "source": "data", "target": "/data", "x-seed": "registry.test/seed"}
    folder.plan(top={"volumes": {"data": {}, "other": {}}}, db=[seeded], web=["data:/data:ro", "other:/other"])
    project = load_project(ProjectOptions(files=(str(folder.path / "compose.yaml"),)))
    specs = translate_project(project, DeployedMounts()).stack.services
    seeds = {(mount.source, mount.seed_image) for spec in specs for mount in mounts_of(spec.task_template)}
    assert seeds == {("shop_data", "registry.test/seed"), ("shop_other", "")}


@pytest.mark.parametrize(
    ("source", "remedy"),
    [
        ("./statc", "Did you mean ./static?"),
        ("./Static/css", "Did you mean ./static/css?"),
        ("./static/ccs", "Did you mean ./static/css?"),
        ("./plugins", "Create it, or correct the path."),
    ],
)
def test_a_missing_read_only_directory_gets_a_warning_with_the_closest_name(folder: Folder, source: str, remedy: str):
    folder.write({"static/css/main.css": "a", "empty/": ""})
    (warning,) = folder.plan(web=[f"{source}:/www:ro", "./empty:/empty:ro"]).plan.project.warnings
    assert warning.endswith(f"{source} does not exist, so an empty directory is mounted. {remedy}")


def test_seed_images_are_told_from_the_other_images_by_name(folder: Folder):
    folder.write({"data/rows": "a", "seed/index.html": "b"})
    planned = folder.plan(web=["./data:/data", "./seed:/www:ro"])
    assert file_images.is_seed_image("shop", f"{planned.build('web:/data').name}:latest")
    assert not file_images.is_seed_image("shop", f"{planned.build('web:/www').name}:latest")
    assert not file_images.is_seed_image("shop", "shop_seed-db:latest")
