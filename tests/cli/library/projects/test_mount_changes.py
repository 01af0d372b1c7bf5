"""What programs have written stays in view when a project's mounts change between two deploys."""

import os
from pathlib import Path

import pytest
from lib.projects.project_mounts import Folder, Planned
from msgspec.structs import replace

from pyswarm.cli.library.projects.building.build_inputs import read_inputs, read_recipe
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.common.specs.storage.folder_manifest import Manifest, decode_manifest
from pyswarm.proto.errors import InvalidStackFile


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Folder:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("PWD", str(tmp_path / "shop"))
    return Folder(tmp_path / "shop")


def manifest_of(planned: Planned, key: str) -> Manifest:
    return decode_manifest(read_inputs(read_recipe(planned.build(key)), {}).manifest)


def place_of(planned: Planned, key: str) -> tuple[str, str]:
    return planned.mounts[key].source, planned.mounts[key].subpath


@pytest.mark.parametrize("mode", ["rw", "ro"])
def test_a_part_of_a_volume_stays_one_with_more_replicas_after_down(folder: Folder, mode: str) -> None:
    folder.track({"app.py": "x", "static/a.css": "x"})
    first = folder.plan(web=[".:/app"], proxy=[f"./static:/static:{mode}"])

    proxy = {"volumes": [f"./static:/static:{mode}"], "deploy": {"replicas": 2}}
    second = folder.plan(first.after_down(), web=[".:/app"], proxy=proxy)

    assert place_of(second, "proxy:/static") == place_of(first, "proxy:/static") == ("shop_dir", "static")


def test_a_global_service_gets_a_folder_inside_a_volume_shipped(folder: Folder) -> None:
    folder.track({"app.py": "x", "static/a.css": "x"})
    for mode in ("rw", "ro"):
        proxy = {"volumes": [f"./static:/static:{mode}"], "deploy": {"mode": "global"}}
        assert folder.plan(web=[".:/app"], proxy=proxy).kinds == ["merge", "files"]


def test_a_reader_sees_the_configuration_that_another_service_generates(folder: Folder) -> None:
    folder.track({"nginx/conf.d/base.conf": "x"})
    planned = folder.plan(generator=["./nginx:/etc/nginx"], proxy=["./nginx/conf.d:/etc/nginx/conf.d:ro"])
    assert place_of(planned, "proxy:/etc/nginx/conf.d") == ("shop_dir.nginx", "conf.d")


def test_a_new_volume_hides_no_part_of_an_earlier_releases(folder: Folder) -> None:
    folder.track({"data/app.conf": "x"})
    deployed = DeployedMounts(frozenset({"shop_dir.data"}))
    planned = folder.plan(deployed, app=["./data:/data"], web=["./data/app.conf:/etc/app.conf"])
    assert planned.mounts.keys() == {"app:/data", "web:/etc/app.conf"}


def test_files_that_an_override_turns_into_data_do_not_count_as_deleted(folder: Folder) -> None:
    folder.track({"app.py": "x", "var/spool/a.json": "x"})
    first = folder.plan(web=[".:/app"])
    second = folder.plan(first.running(), web=[".:/app"], top={"x-pyswarm": {"./var/spool": "data"}})

    assert "var/spool/a.json" in first.sent("web:/app") - second.sent("web:/app")
    assert b"var/spool" in manifest_of(second, "web:/app").spared


def test_data_that_a_private_copy_had_does_not_count_as_deleted(folder: Folder) -> None:
    folder.track({"conf/app.yml": "x", "conf/app.db": "\0", "conf/app.db-wal": "x"})
    folder.write({"conf/acme.json": "x"})
    first = folder.plan(web=["./conf:/conf"])
    converted = replace(first.running(), mounts=(replace(first.mounts["web:/conf"], merge_path="/conf"),))

    assert manifest_of(folder.plan(converted), "web:/conf").spared == (b"acme.json", b"app.db", b"app.db-wal")
    # Otherwise a checkout without the untracked file would restart the service.
    assert manifest_of(folder.plan(first.running()), "web:/conf").spared == (b"app.db", b"app.db-wal")


def test_a_warning_says_that_edits_are_left_out_if_a_volumes_node_does_not_answer(folder: Folder) -> None:
    folder.track({"conf/app.yml": "x"})
    names = folder.plan(web=["./conf:/conf"]).after_down().volumes
    (warning,) = folder.plan(DeployedMounts(names, unanswered=names)).stack.warnings
    assert "did not answer" in warning


def test_a_folder_gets_no_new_volume_while_the_one_that_may_hold_its_data_does_not_answer(folder: Folder) -> None:
    folder.track({"app.py": "x", "config/app.yml": "x"})
    names = folder.plan(web=[".:/app"], db=["./config:/config"]).after_down().volumes
    assert names == {"shop_dir"}

    with pytest.raises(InvalidStackFile, match=r"\./config may have data in the volume shop_dir"):
        folder.plan(DeployedMounts(names, unanswered=names))


def test_what_a_local_container_left_unreadable_is_data(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    folder.write({"grafana/grafana.ini": "x", "grafana/session": "x"})
    (folder.path / "grafana/session").chmod(0o600)
    monkeypatch.setattr(os, "access", lambda path, mode: False)  # the tests run as root

    with pytest.raises(InvalidStackFile, match="permission") as refusal:
        folder.plan(web=["./grafana:/grafana"])
    assert "--empty-data" in refusal.value.remedy
    assert folder.plan(start_empty=True).sent("web:/grafana") == {"grafana.ini"}


def test_unusual_names_and_hard_links_are_listed_as_plain_files(folder: Folder) -> None:
    names = [b"caf\xe9", b"a b", b"line\nbreak", b"*", b"d/" * 200 + b"deep"]
    folder.write({f"my site/{os.fsdecode(name)}": "x" for name in names})
    os.link(folder.path / "my site/a b", folder.path / "my site/linked")

    files = manifest_of(folder.plan(web=["./my site:/www"]), "web:/www").files

    assert len({files[name] for name in (*names, b"linked")}) == 1
