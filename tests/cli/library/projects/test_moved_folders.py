"""Where Compose has one folder, `up` has one volume, or says that it has not."""

from pathlib import Path, PurePath

import pytest
from lib.projects.project_mounts import Folder, Planned

from pyswarm.cli.library.projects.volumes.moved_folders import folders_of_parents, moved_folders, unshared_folders
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import MountType


@pytest.fixture
def folder(tmp_path: Path) -> Folder:
    return Folder(tmp_path / "shop")


def specs_of(planned: Planned) -> dict[str, ServiceSpec]:
    return {spec.name: spec for spec in planned.stack.services}


@pytest.mark.parametrize(
    ("old", "new", "is_running", "moved"),
    [
        ("./uploads:/u", "../uploads:/u", True, ["../uploads"]),
        ("./uploads:/u", "../uploads:/u", False, ["../uploads"]),
        ("./föto:/u", "../föto:/u", False, [".../f-to"]),
        ("./uploads:/u", "../uploads:/other", True, ["../uploads"]),
        ("./data:/d", "./app/data:/d", False, ["./app/data"]),
        ("./a/data:/d", "./b/data:/d", False, []),
        (".:/app", "..:/app", False, [".."]),
        ("./uploads:/u", "./media:/u", True, ["./media"]),
        ("./uploads:/u", "./media:/m", True, []),
        ("./uploads:/u", "./uploads:/m", True, []),
        ("./data:/a", "./data:/a ./b/data:/b", False, []),
        ("./a/data:/a ./b/data:/b", "./b/data:/a", True, []),
    ],
)
def test_a_new_volume_in_place_of_an_abandoned_one_is_a_move(folder: Folder, old, new, is_running, moved) -> None:
    before = folder.plan(web=old.split())
    mounts, deployed = (before.running(), specs_of(before)) if is_running else (before.after_down(), {})
    after = folder.plan(mounts, web=new.split())
    planned = after.running().volumes
    moves = moved_folders("shop", after.stack.services, deployed, existing=mounts.volumes, planned=planned)
    assert [move.path for move in moves] == moved


def test_a_parents_folder_is_looked_for_in_the_stack_named_after_that_parent() -> None:
    volumes = ["deploy_dir.logs", "deploy_dir-up1.uploads", "deploy_dir-up2.x", "deploy_dir-up9.x"]
    moves = folders_of_parents("deploy", PurePath("/Shop/deploy"), volumes)
    assert list(moves) == [("../uploads", "shop", "shop_dir.uploads")]


def test_a_folder_outside_the_project_is_announced_once_and_then_marked_in_the_plan(folder: Folder) -> None:
    first = folder.plan(web=["../shared:/shared", "./own:/own"])
    (warning,) = first.plan.project.warnings
    assert "../shared is outside the project" in warning
    second = folder.plan(first.running()).plan
    assert (second.project.warnings, ["not shared" in row.reason for row in second.rows]) == ((), [True, False])


@pytest.mark.parametrize("written", ["./tls/live", "./tls", "./tls/live/shop"])
def test_a_reader_has_the_same_mounts_whether_or_not_its_writers_profile_is_active(folder: Folder, written) -> None:
    web, certbot = ["./tls/live:/certs:ro"], {"volumes": [f"{written}:/out"]}
    inactive = folder.plan(web=web, certbot={**certbot, "profiles": ["tools"]})
    active = folder.plan(web=web, certbot=certbot)
    assert specs_of(inactive) == {"shop_web": specs_of(active)["shop_web"]}
    assert active.mounts["certbot:/out"].source in inactive.running().volumes


@pytest.mark.parametrize(
    ("mount", "replicas", "warnings"),
    [("./site:/out", 2, 1), (".:/out", 1, 1), ("./site:/out:ro", 1, 0), ("./other:/out", 1, 0)],
)
def test_a_reader_that_stays_free_to_move_is_named_when_the_writer_runs(folder: Folder, mount, replicas, warnings):
    folder.write({"site/index.html": "hello"})
    web = {"volumes": ["./site:/www:ro"], "scale": replicas}
    deployed = folder.plan(web=web, tool={"volumes": [mount], "profiles": ["tools"]})
    assert deployed.mounts["web:/www"].type is MountType.IMAGE
    specs = specs_of(folder.plan(web=web, tool=[mount]))
    assert (
        len(list(unshared_folders("shop", [specs["shop_tool"]], [specs["shop_web"]], specs_of(deployed)))) == warnings
    )
