"""The plan names the files that a deploy deletes or replaces, and a file that is still in the folder is not deleted."""

import hashlib
import json
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest
from lib.projects.project_mounts import Folder

from pyswarm.cli.client.storage.stack_volumes import StackVolume
from pyswarm.cli.library.projects.building.build_inputs import read_inputs, read_recipe
from pyswarm.cli.library.projects.deployed_mounts import DeployedMounts
from pyswarm.cli.library.projects.images import build_request, match_images
from pyswarm.cli.library.projects.mounts.model import Merge
from pyswarm.cli.library.projects.summary import FileChanges, ServiceSummary, Summary
from pyswarm.cli.library.projects.summary_output import summary_text
from pyswarm.cli.library.up import conflicts
from pyswarm.common.specs.storage.untracked_files import UNTRACKED_FILE_BYTES_MAX, UNTRACKED_LABEL
from pyswarm.proto.v1.layers_pb2 import ClusterImageStatus
from pyswarm.proto.v1.runtime_pb2 import FolderConflict, FolderStatus


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    folder = Folder(tmp_path / "shop")
    folder.track({"site/app.py": "x"})
    return folder


async def check(folder, monkeypatch, status):
    """Return what `up` finds if the node answers with `status`, and the requests that prepare the merge."""
    monkeypatch.setattr(conflicts, "query_folder", query := AsyncMock(return_value=status))
    build = folder.plan(web=["./site:/site"]).build("web:/site")
    plan = Mock(merges={("volume", "sub"): Merge("./site", build.name)})
    deployed = DeployedMounts(locations=(StackVolume("volume", "n1", "w1"),))
    result = await conflicts.find_conflicts(None, "shop", plan, deployed, match_images([build], ()))
    await conflicts.prepare_merges(None, "shop", result)
    return result, [(call.kwargs["spared"], call.kwargs["forgets_history"]) for call in query.call_args_list[1:]]


async def test_only_a_file_that_is_still_at_its_path_is_spared(folder, monkeypatch):
    folder.write({"site/uploads/a.png": "x"})
    (folder.path / "site/link").symlink_to("uploads")
    gone = ("App.py", "app.py/a", "gone/a", "link/a.png", "uploads")
    status = FolderStatus(
        deleted=[f"sub/{name}".encode() for name in (*gone, "uploads/a.png", "changed")],
        replaced=[b"sub/caf\xe9"],
        conflicts=[FolderConflict(path=b"sub/uploads/a.png"), FolderConflict(path=b"sub/changed")],
    )
    result, requests = await check(folder, monkeypatch, status)
    deleted = tuple(f"site/{name}" for name in gone)
    assert result.changes == (FileChanges("./site", deleted, ("site/caf\ufffd",), ("site/uploads/a.png",)),)
    assert [conflict.name for conflict in result.files] == ["./site/changed"]
    assert requests == [([b"sub/uploads/a.png"], False)]


@pytest.mark.parametrize("is_rollback", [False, True])
async def test_the_history_is_cleared_only_for_a_deploy_that_would_pass_for_a_rollback(
    folder, monkeypatch, is_rollback
):
    result, requests = await check(folder, monkeypatch, FolderStatus(is_rollback=is_rollback))
    assert (result.changes, requests) == ((), [([], True)] * is_rollback)


def test_build_output_does_not_hide_a_replaced_secret():
    changes = FileChanges(".", replaced=(*(f"build/{number}.js" for number in range(9)), "config/secrets.yml"))
    summary = Summary("shop", (ServiceSummary("web", "update"),), file_changes=(changes,))
    assert "config/secrets.yml, build/0.js" in summary_text(summary)


def test_a_shipped_image_names_its_small_untracked_files(folder):
    folder.track({".gitignore": "certs/\n"})
    folder.write({"site/.env": "x", "site/certs/key": "x", "site/large": "x" * (UNTRACKED_FILE_BYTES_MAX + 1)})
    recipe = read_recipe(folder.plan(web=["./site:/site:ro"]).build("web:/site"))
    label = build_request(recipe, {}, read_inputs(recipe, {})).labels[UNTRACKED_LABEL]
    assert list(json.loads(label)) == ["site/.env", "site/certs/key"]


def test_neither_a_umask_nor_an_upgrade_needs_a_new_image_but_a_chmod_does(folder):
    build = folder.plan(web=["./site/app.py:/app.py"]).build("web:/app.py")

    def status(umask, mode, stored=""):
        (folder.path / "site/app.py").chmod(mode)
        listing = msgspec.structs.replace(build.folder, umask=umask, statuses={})
        image = ClusterImageStatus(reference=f"{build.name}:latest@sha256:{'1' * 64}", inputs_digest=stored)
        return match_images([msgspec.structs.replace(build, folder=listing)], [image])[build.name]

    usual, shared = status(0o022, 0o644).inputs_digest, status(0o002, 0o664).inputs_digest
    released = f"files:{hashlib.sha256(status(0o022, 0o664).folder.manifest).hexdigest()}"
    assert all(status(0o002, 0o664, stored).reference for stored in (usual, shared, released))
    assert status(0o022, 0o644, shared).reference
    assert not status(0o002, 0o644, shared).reference
