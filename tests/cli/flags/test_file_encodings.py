"""Tokens, keys and variables are read from files as editors and shells of any system save them."""

from pathlib import Path
from typing import Any

import pytest
from lib.fakes.supervisor import FakeSupervisor, serving_supervisor

from pyswarm.cli.flags.env_file import parse_env_file
from pyswarm.cli.input_files import decode_token
from pyswarm.cli.library import cluster_backup
from pyswarm.common.backup.backup_file import new_key
from pyswarm.common.pki.unlock_key import format_unlock_key

SAVED = pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])


@SAVED
def test_a_token_is_found_between_blank_lines(encoding: str) -> None:
    assert decode_token("\r\n SWMTKN-1-a-b \r\n\r\n".encode(encoding)) == "SWMTKN-1-a-b"


@SAVED
def test_an_unlock_key_unlocks(pyswarm: Any, encoding: str) -> None:
    key, here = format_unlock_key(b"k" * 32), FakeSupervisor({"unlock": [{"ok": True}]})
    with serving_supervisor(pyswarm.paths.supervisor_socket, here):
        pyswarm.ok("unlock", input=f"{key}\r\n".encode(encoding))
    assert [asked["key"] for asked in here.asked] == [key]


@SAVED
def test_the_key_of_a_backup_is_read(tmp_path: Path, encoding: str) -> None:
    key = new_key()
    (tmp_path / "key").write_bytes(f"{key}\r\n".encode(encoding))
    assert cluster_backup.read_key(tmp_path / "key") == key


def test_only_the_end_of_a_line_ends_a_value() -> None:
    assert parse_env_file("f", "A=a\u2028b\x0cc\r\nB=1\rC=2\n") == ["A=a\u2028b\x0cc", "B=1", "C=2"]
