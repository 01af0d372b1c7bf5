"""Which mounts of a Compose project are shipped and which are data, from real folders to service specs."""

import json
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml
from lib.complexity.growth import GROWTH_MAX, growth
from lib.projects.project_mounts import Folder, Planned
from msgspec.structs import replace

from pyswarm.cli.library.projects.deployed_mounts import private_copies_of
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.mounts import DeployedMounts, Upload, file_images, sources
from pyswarm.cli.library.projects.mounts.volume_contents import is_seed_image
from pyswarm.cli.library.projects.pipeline import translate_project
from pyswarm.cli.library.projects.summary import ServiceSummary, summarize_member_groups, summarize_mounts
from pyswarm.cli.library.projects.volume_names import data_volume_name, path_of_volume
from pyswarm.common.rules.tasks.member_groups import shared_node_storage
from pyswarm.common.specs.storage.folder_manifest import AUTHOR, AUTHOR_LABEL, SOLE_USER_LABEL, Origin
from pyswarm.common.values.volume_name import is_volume_name
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import Mount, mounts_of
from pyswarm.proto.model.states import MountType


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("PWD", str(tmp_path / "shop"))
    return Folder(tmp_path / "shop")


# A mount, the project's files, the mount's kind, and those of the files that each deploy sends.
CASES = [
    ("./site:/www", {}, "data", []),
    ("./site:/www", {"site/": ""}, "data", []),
    ("./dags:/dags", {"dags/.gitkeep": ""}, "merge", [".gitkeep"]),
    ("./site:/www", {"site/index.html": "x", ".gitignore": "site/"}, "data", []),
    ("./site:/www", {"site/index.html": "x", "site/a.png": "x"}, "merge", ["index.html", "a.png"]),
    ("./things:/things", {"things/a.bin": "x"}, "merge", ["a.bin"]),
    ("./dist:/www", {"dist/index.html": "x", ".gitignore": "dist"}, "merge", ["index.html"]),
    ("./certs:/certs:ro", {"certs/a.pem": "x", ".gitignore": "certs"}, "files", ["certs/a.pem"]),
    ("./conf.d:/etc/mysql/conf.d:ro", {}, "files", []),
    ("./data:/srv", {"data/main.py": "x", "data/app.yml": "x", "data/rows.json": "x"}, "merge", ["main.py", "app.yml"]),
    ("./data:/srv:ro", {"data/x": "x"}, "data", []),
    ("./pg:/srv", {"pg/PG_VERSION": "16", "pg/postgresql.conf": "x"}, "data", []),
    ("./pg:/var/lib/postgresql/data", {"pg/.gitkeep": ""}, "data", []),
    ("./config:/config", {"config/app.yaml": "x", "config/a.db": "x", "config/a.db-wal": "x"}, "merge", ["app.yaml"]),
    ("./config:/config", {"config/app.yaml": "x", "config/a.log": "x", "config/acme.json": "x"}, "merge", ["app.yaml"]),
    ("./wp-content:/wp", {"wp-content/a.php": "x", "wp-content/uploads/a.png": "x"}, "merge", ["a.php"]),
    ("./db:/docker-entrypoint-initdb.d", {"db/init.sql": "x"}, "files", ["db/init.sql"]),
    ("./nginx.conf:/etc/nginx/nginx.conf", {"nginx.conf": "x"}, "merge", ["nginx.conf"]),
    ("./.env.db:/app/.env", {".env.db": "A=1", ".gitignore": ".env*"}, "merge", [".env.db"]),
    ("./data.json:/data.json", {"data.json": "x"}, "data", []),
    ("./app.db:/app.db:ro", {"app.db": "x"}, "files", ["app.db"]),
    ("./acme.json:/etc/traefik/acme.json", {"acme.json": "{}"}, "data", []),
    ("./app.log:/app.log", {}, "data", []),
    ("./data.ms:/data.ms", {}, "data", []),
    ("/srv/media:/media", {}, "host", []),
]


@pytest.mark.long
@pytest.mark.parametrize("has_git", [False, True], ids=["no git", "git"])
@pytest.mark.parametrize(("mount", "files", "kind", "sent"), CASES)
def test_what_a_service_may_write_is_a_volume_and_data_is_not_sent(
    folder: Folder, mount: str, files: dict[str, str], kind: str, sent: list[str], has_git: bool
) -> None:
    if has_git:
        folder.track({"LICENSE": "x"})
    folder.write(files)
    planned = folder.plan(web=[mount])
    assert planned.kinds == [kind]
    assert planned.sent(next(iter(planned.mounts))) == set(sent)


def test_what_git_tracks_is_merged_except_databases(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    folder.track({"data/a.bin": "x", "data/app.db": "SQLite format 3\0", "data/example.com.db": "$TTL 60"})
    monkeypatch.setenv("PATH", "")
    planned = folder.plan(web=["./data:/data"])
    assert planned.sent("web:/data") == {"a.bin", "example.com.db"}
    assert planned.seeded("web:/data") == {"app.db"}
    assert not planned.plan.uploads


def test_only_the_absence_of_a_tracked_or_unversioned_file_deletes_it(folder: Folder) -> None:
    folder.write({"app.py": "x", "new.py": "x", ".env": "x", ".gitignore": ".env"})
    without_git = folder.plan(web=[".:/app"]).manifest("web:/app")
    folder.track({"app.py": "x"})
    with_git = folder.plan().manifest("web:/app")

    assert [without_git[name].origin for name in ("app.py", ".env")] == [Origin.UNVERSIONED, Origin.UNTRACKED]
    assert [with_git[name].origin for name in ("app.py", "new.py")] == [Origin.TRACKED, Origin.UNTRACKED]


def test_a_new_file_that_no_later_deploy_would_delete_gets_a_warning(folder: Folder) -> None:
    folder.write({"migrations/2.py": "x", ".env": "x", "data/a.bin": "x"})
    assert not folder.plan(web=[".:/app"]).stack.warnings

    folder.track({"migrations/1.py": "x", ".gitignore": ".env\ncompose.yaml"})
    (warning,) = folder.plan().stack.warnings
    assert ": migrations/2.py is not tracked by git" in warning
    assert "(also" not in warning

    folder.track({"migrations/2.py": "x"})
    assert not folder.plan().stack.warnings


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")  # it changes an owner
def test_owners_and_modes_are_sent_but_not_the_authors_own_id(folder: Folder) -> None:
    folder.write({"uploads/": "", "open/": "", "src/a.py": "x", "pg/PG_VERSION": "16"})
    for path in ("uploads", "pg", "pg/PG_VERSION"):
        os.chown(folder.path / path, 33, 33)
    (folder.path / "open").chmod(0o777)
    first = folder.plan(web=["./uploads:/uploads", "./open:/open", "./src:/src", "./pg:/pg"])
    digest = first.digest("web:/src")

    assert first.manifest("web:/uploads")[""].uid == first.manifest("web:/pg")["PG_VERSION"].uid == 33
    assert first.manifest("web:/open")[""].mode & 0o777 == 0o777
    assert first.manifest("web:/src")["a.py"].uid == AUTHOR

    for path in (".", "src", "src/a.py", "open"):
        os.chown(folder.path / path, 1001, 1001)
    other_checkout = folder.plan(first.running())
    assert other_checkout.digest("web:/src") == digest
    assert other_checkout.mounts["web:/src"].volume.labels[AUTHOR_LABEL] == "0:0"


def test_the_authors_files_may_be_given_away_only_if_all_writers_are_alike(folder: Folder) -> None:
    folder.write({"src/a.py": "x"})
    alike = folder.plan(web=["./src:/src"], worker=["./src:/src"], proxy={"volumes": ["./src:/src:ro"], "user": "9"})
    assert SOLE_USER_LABEL in alike.mounts["web:/src"].volume.labels
    different = folder.plan(web=["./src:/src"], proxy={"volumes": ["./src:/src"], "user": "9"})
    assert SOLE_USER_LABEL not in different.mounts["web:/src"].volume.labels


@pytest.mark.parametrize("deploy", [{"mode": "global"}, {"replicas": 3, "placement": {"max_replicas_per_node": 1}}])
def test_a_service_that_must_spread_keeps_a_private_copy(folder: Folder, deploy: dict[str, Any]) -> None:
    folder.write({"src/a.py": "x"})
    spreading = {"volumes": ["./src:/src"], "deploy": deploy}
    planned = folder.plan(web=spreading)
    assert planned.mounts["web:/src"].writable
    assert "stays a private copy" in planned.stack.warnings[0]

    single = folder.plan(web=["./src:/src"])
    assert folder.plan(single.after_down(), web=spreading).kinds == ["merge"]
    assert folder.plan(web=spreading, top={"x-pyswarm": {"./src": "merge"}}).kinds == ["merge"]


def test_replicas_share_the_folder_that_they_may_write(folder: Folder) -> None:
    folder.write({"site/index.html": "x"})
    planned = folder.plan(web={"volumes": ["./site:/site"], "deploy": {"replicas": 2}})
    assert (planned.kinds, planned.mounts["web:/site"].single_node) == (["merge"], True)
    assert not planned.stack.warnings


def test_replicas_that_run_with_a_copy_each_keep_it(folder: Folder) -> None:
    folder.write({"site/index.html": "x"})
    web = {"volumes": ["./site:/site"], "deploy": {"replicas": 2}}
    earlier = folder.plan(web=web, top={"x-pyswarm": {"./site": "files"}})
    deployed = DeployedMounts(private_copies=private_copies_of(earlier.stack.services))
    assert folder.plan(deployed, web=web, top={}).mounts["web:/site"].writable


def test_a_file_that_is_committed_later_is_deployed_and_so_is_its_deletion(folder: Folder) -> None:
    first = folder.plan(web=["./dags:/dags"])
    folder.track({"dags/a.py": "x"})
    added = folder.plan(first.after_down())
    assert added.sent("web:/dags") == {"a.py"}

    (folder.path / "dags/a.py").unlink()
    (folder.path / "dags").rmdir()
    assert folder.plan(added.running()).manifest("web:/dags") == {}
    assert folder.plan(added.after_down()).manifest("web:/dags") == {}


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
def test_a_volume_of_an_earlier_release_is_merged_only_on_request(folder: Folder, path: str) -> None:
    first = folder.plan(web=[f"./{path}:/www"], top={"x-pyswarm": {f"./{path}": "data"}})
    assert AUTHOR_LABEL not in first.mounts["web:/www"].volume.labels
    folder.track({f"{path}/index.php": "x"})

    running, after_down = folder.plan(first.running(), web=[f"./{path}:/www"]), folder.plan(first.after_down())

    assert running.stack.services == first.stack.services
    assert "the change is not deployed" in running.stack.warnings[0]
    assert after_down.mounts["web:/www"].source == first.mounts["web:/www"].source
    assert not after_down.plan.builds
    asked = folder.plan(first.running(), web=[f"./{path}:/www"], top={"x-pyswarm": {f"./{path}": "merge"}})
    assert asked.sent("web:/www") == {"index.php"}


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
    first = folder.plan(web=["./data:/data"], top={"x-pyswarm": {"./data": "data"}})
    assert first.seeded("web:/data") == {"a.csv"}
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

    assert planned.plan.uploads == (Upload("./data", "shop_dir.data", 2, 5, ("pg",)),)
    assert planned.seeded("web:/data") == {"pg/base/1", "pg/base/2"}
    assert not empty.plan.uploads
    assert not empty.seeded("web:/data")
    assert planned.sent("web:/data") == empty.sent("web:/data") == {"a.csv"}


def test_a_state_file_is_the_only_file_of_its_volume(folder: Folder) -> None:
    folder.write({"data.json": "mine", "other": "x"})
    planned = folder.plan(web=["./data.json:/srv/data.json", "./acme.json:/acme.json"])

    database = planned.mounts["web:/srv/data.json"]
    assert (database.source, database.subpath) == ("shop_file.data.json", "data.json")
    assert planned.seeded("web:/srv/data.json") == {"data.json"}
    assert len(planned.plan.uploads) == 1
    assert "--chmod=600" in (planned.build("web:/acme.json").dockerfile_text or "")
    assert folder.plan(start_empty=True).seeded("web:/srv/data.json") == set()


@pytest.mark.parametrize("files", [{}, {"nginx.conf/": ""}])
def test_a_missing_configuration_file_is_refused(folder: Folder, files: dict[str, str]) -> None:
    folder.write(files)
    with pytest.raises(InvalidStackFile, match=r"services\.web\.volumes: \./nginx\.conf .* is mounted like a file"):
        folder.plan(web=["./nginx.conf:/etc/nginx/nginx.conf"])


def test_services_that_mount_one_folder_share_its_volume(folder: Folder) -> None:
    folder.track({"src/index.php": "x"})
    planned = folder.plan(app=["./src:/src"], web={"volumes": ["./src:/src:ro"], "deploy": {"replicas": 2}})

    assert planned.mounts["app:/src"] == replace(planned.mounts["web:/src"], read_only=False)
    assert planned.mounts["web:/src"].single_node


def test_a_path_inside_a_merged_folder_has_an_image_of_its_own(folder: Folder) -> None:
    folder.track({"app.py": "x", "static/a.css": "x", "nginx/site.conf": "x", "mime.types": "x"})
    proxy = ["./static:/static:ro", "./media:/media:ro", "./nginx:/etc/nginx/conf.d:ro", "./mime.types:/mime.types:ro"]
    planned = folder.plan(web=[".:/app"], proxy=proxy)
    before = planned.digest("proxy:/static")

    assert planned.kinds == ["merge", "merge", "data", "files", "files"]
    assert (planned.mounts["proxy:/media"].source, planned.mounts["proxy:/media"].subpath) == ("shop_dir", "media")
    assert planned.sent("web:/app") >= {"app.py", "static/a.css", "nginx/site.conf"}
    folder.write({"app.py": "edited"})
    assert planned.digest("proxy:/static") == before


def test_a_folder_with_its_own_volume_is_still_merged_after_its_mount_is_removed(folder: Folder) -> None:
    folder.track({"app.py": "x", "static/a.css": "x"})
    first = folder.plan(proxy=["./static:/static"])
    planned = folder.plan(first.after_down(), web=[".:/app"])

    assert planned.sent("web:/app/static") == {"a.css"}
    assert "static/a.css" not in planned.sent("web:/app")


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


@pytest.mark.parametrize(("name", "content"), [("app.db", "x"), ("app.db", None), ("main", "SQLite format 3\0")])
def test_a_database_file_that_is_mounted_alone_is_refused(folder: Folder, name: str, content: str | None) -> None:
    folder.write({} if content is None else {name: content})
    with pytest.raises(InvalidStackFile, match=f"{name} is a database file in a mount of its own"):
        folder.plan(web=[f"./{name}:/{name}"])
    assert folder.plan(DeployedMounts(is_known=False)).mounts, "`compose config` cannot tell whether it is deployed"


def test_a_deployed_file_that_has_become_a_database_stays_mounted(folder: Folder) -> None:
    folder.write({"data.json": "x"})
    first = folder.plan(web=["./data.json:/data.json"])
    folder.write({"data.json": "SQLite format 3\0"})
    assert [row.name for row in folder.plan(first.running()).plan.rows] == [row.name for row in first.plan.rows]


def test_configuration_inside_a_data_directory_is_shipped(folder: Folder) -> None:
    folder.write({"data/nginx.conf": "x", "data/cert.pem": "x"})
    planned = folder.plan(app=["./data:/data"], web=["./data/nginx.conf:/nginx.conf:ro", "./data/cert.pem:/c.pem:ro"])
    assert planned.kinds == ["merge", "files", "merge"]
    assert planned.mounts["web:/c.pem"].source == "shop_dir.data"


def test_the_project_directory_is_sent_without_its_data_and_ignored_files(folder: Folder) -> None:
    folder.track({"app.js": "x", ".gitignore": "node_modules\ndist\n.env\n*.pem\n*.db\npg\n"})
    folder.write(dict.fromkeys(["node_modules/a/b.js", "dist/a.js", "id.pem", "app.db", "app.db-wal", "new.js"], "x"))
    folder.write({".env": "", "data/a": "x", "pg/PG_VERSION": "16", "__pycache__/a.pyc": "x"})
    folder.write({"kept-755e28330c08/settings.ini": "x"})
    os.mkfifo(folder.path / "pipe")

    planned = folder.plan(web=[".:/app"], db=["./pg:/var/lib/postgresql/data"])

    assert planned.sent("web:/app") == {".env", ".gitignore", "app.js", "compose.yaml", "dist/a.js", "new.js"}
    assert planned.seeded("web:/app") == {"app.db", "app.db-wal", "data/a"}
    assert "data" in planned.manifest("web:/app")
    assert [key for key in planned.mounts if key.startswith("web")] == ["web:/app"]
    assert planned.mounts["db:/var/lib/postgresql/data"].source == "shop_dir.pg"
    assert "with .env, which git ignores; without id.pem, node_modules" in planned.plan.rows[0].reason
    included = folder.plan(web=[".:/app"], top={"x-pyswarm": {"./node_modules": "files"}})
    assert "node_modules/a/b.js" in included.sent("web:/app")


def test_data_inside_shipped_code_is_mounted_also_from_a_checkout_that_lacks_it(folder: Folder) -> None:
    folder.write({"app.py": "x", "uploads/a.png": "x"})
    first = folder.plan(web=[".:/app"], top={"x-pyswarm": {".": "files"}})
    (folder.path / "uploads/a.png").unlink()
    (folder.path / "uploads").rmdir()
    folder.write({".gitignore": "/data\n"})

    assert list(folder.plan(first.after_down()).mounts) == ["web:/app", "web:/app/data", "web:/app/uploads"]


def test_untracked_storage_inside_configuration_or_code_is_data(folder: Folder) -> None:
    folder.write(dict.fromkeys(["mqtt/config/a.conf", "mqtt/data/a", "src/a.php", "src/data/a.json"], "x"))
    folder.write({"src/public/uploads/a.png": "x"})
    planned = folder.plan(web=["./mqtt:/mqtt", "./src:/src"], top={"x-pyswarm": {"./mqtt": "files", "./src": "files"}})

    assert [row.target for row in planned.plan.rows if row.kind == "data"] == ["/mqtt/data", "/src/public/uploads"]


def test_a_parent_directory_does_not_ship_the_projects_data(folder: Folder) -> None:
    folder.write({"../package.json": "{}", "state/a": "x"})
    planned = folder.plan(web=["..:/app:ro"], db=["./state:/state"])
    assert planned.sent("web:/app") == {"package.json", "shop/compose.yaml"}


def test_an_edit_changes_only_the_images_of_the_services_that_mount_the_file(folder: Folder) -> None:
    folder.write({f"conf/{number} [$x].conf": "x" for number in range(20)})
    mounts = [f"./conf/{number} [$$x].conf:/{number}:ro" for number in range(20)]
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
    planned = folder.plan(web=["./app.conf:/app.conf:ro", "~/.app:/home:ro"])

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
    assert is_seed_image("shop", f"{planned.build('web:/data').name}:latest")
    assert not is_seed_image("shop", f"{planned.build('web:/www').name}:latest")
    assert not is_seed_image("shop", "shop_seed-db:latest")


@pytest.mark.parametrize("mount", ["./site:/www", "./site:/www:ro"])
def test_planning_grows_in_proportion_to_the_ignored_files(folder: Folder, mount: str) -> None:
    def planning(size: int) -> Callable[[], Planned]:
        folder.write({".gitignore": "*.map"} | {f"site/{number}.map": "x" for number in range(size)})
        return partial(folder.plan, web=[mount])

    folder.plan(web=[mount])  # the first call also fills caches
    assert growth(planning, sizes=(100, 1000)) <= GROWTH_MAX


def test_members_that_get_a_private_copy_of_their_cookie_can_change_it_and_are_spread(folder: Folder) -> None:
    folder.write({".erlang.cookie": "secret"})
    members = {name: ["./.erlang.cookie:/lib/.erlang.cookie", f"./{name}-data:/data"] for name in ("mq1", "mq2")}
    assert list(shared_node_storage(folder.plan(**members).stack.services))

    planned = folder.plan(top={"x-pyswarm": {"./.erlang.cookie": "files"}}, **members)
    assert not list(shared_node_storage(planned.stack.services))
    assert planned.mounts["mq1:/lib/.erlang.cookie"].writable


@pytest.mark.long
@pytest.mark.parametrize("source", ["data{}", "./data{}", ""], ids=["named", "folder", "anonymous"])
def test_planning_grows_in_proportion_to_the_services_with_a_volume_each(folder: Folder, source: str) -> None:
    def plan(deployed: DeployedMounts) -> None:
        planned = folder.plan(deployed)
        services = [ServiceSummary(spec.name, "create", spec=spec) for spec in planned.stack.services]
        volume_nodes = {row.name: ["m1"] for row in planned.plan.rows}
        assert len(list(summarize_mounts(planned.plan.rows, services, volume_nodes, stack="shop"))) == len(services)
        list(summarize_member_groups(services, {}))

    def planning(size: int) -> Callable[[], None]:
        sources = [source.format(number) for number in range(size)]
        mounts = [f"{name}:/data".removeprefix(":") for name in sources]
        services = {f"s{number}": {"image": "registry.test/app", "volumes": [mounts[number]]} for number in range(size)}
        volumes = {name: {} for name in sources if name.isalnum()}
        folder.write({"compose.yaml": yaml.safe_dump({"services": services, "volumes": volumes})})
        return partial(plan, folder.plan().running())

    assert growth(planning, sizes=(50, 200, 500), most=20_000_000) <= GROWTH_MAX
