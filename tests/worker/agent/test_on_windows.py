"""The agent's core on Windows, as far as Linux can imitate it: see lib/windows/other_platforms.py."""

import os
import sys
from pathlib import Path

import pytest
from lib.windows.other_platforms import run_module_on
from lib.windows.portable_agent import PARTS

from pyswarm.common import atomic_file
from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.worker.agent.path_queries import _is_missing

pytestmark = pytest.mark.long


def test_the_core_runs_without_what_only_linux_has():
    assert tuple(run_module_on("win32", "lib.windows.portable_agent").split()) == PARTS


@pytest.mark.parametrize(("refusals", "content"), [(3, "new"), (100, "old")])
def test_a_replacement_waits_briefly_for_a_reader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refusals: int, content: str
):
    path, pauses, replace = tmp_path / "f", [], os.replace
    path.write_text("old")

    def refuse(source: Path, target: Path) -> None:
        if len(pauses) < refusals:
            raise PermissionError("the file is in use")
        replace(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", refuse)
        patch.setattr(atomic_file.time, "sleep", pauses.append)
        patch.setattr(sys, "platform", "win32")
        if content == "new":
            atomic_write(path, "new", sync=Sync.FULL)
        else:
            with pytest.raises(PermissionError):
                atomic_write(path, "new", sync=Sync.FULL)
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"f": content}
    assert 0 < sum(pauses) <= 1


def test_a_path_query_looks_only_at_drives(monkeypatch: pytest.MonkeyPatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        missing = [path for path in (r"C:\nothing", r"\\server\share", r"\\.\pipe\name") if _is_missing(path)]
    assert missing == [r"C:\nothing"]
