"""What the journal of standalone containers gives the next worker."""

from pathlib import Path

import pytest
from lib.runtime.standalone_containers import a_spec
from msgspec.structs import replace

from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.worker.standalone.journal import LINES_MAX, ContainerRecord, Journal
from pyswarm.worker.standalone.lifecycle import LifecycleState, Phase
from pyswarm.worker.standalone.table import Table

RECORD = ContainerRecord("ab12", "host", a_spec(name="web"))


def test_the_last_spec_and_state_are_found_in_a_file_that_stays_small_and_private(tmp_path: Path):
    journal, record = Journal(tmp_path), RECORD
    for count in range(LINES_MAX + 10):
        record = replace(record, state=LifecycleState(Phase.UP, restart_count=count))
        record = replace(record, spec=a_spec(name="renamed")) if count == LINES_MAX + 5 else record
        journal.write(record)
    (file,) = tmp_path.iterdir()
    assert (Journal(tmp_path).load(), file.stat().st_mode & 0o777) == ([record], 0o600)
    assert len(file.read_bytes().splitlines()) < 20
    journal.remove(record.id)
    assert not file.exists()


def test_a_torn_line_loses_only_that_line(tmp_path: Path):
    journal, file, later = Journal(tmp_path), tmp_path / "ab12.log", replace(RECORD, state=LifecycleState(Phase.DOWN))
    journal.write(RECORD)
    first = file.stat().st_size
    journal.write(replace(RECORD, state=LifecycleState(Phase.UP)))
    whole = file.read_bytes()
    for length in range(first, len(whole)):
        file.write_bytes(whole[:length])
        journal = Journal(tmp_path)
        assert journal.load() == [RECORD]
        journal.write(later)
        assert Journal(tmp_path).load() == [later]


@pytest.mark.parametrize(("content", "stays"), [(b"", False), (b"\0\0", False), (b"{", True), (b'{"version":2}', True)])
def test_an_unreadable_file_is_left_alone_unless_it_is_empty(tmp_path: Path, content: bytes, stays: bool):
    (tmp_path / "ab12.log").write_bytes(content)
    assert (Journal(tmp_path).load(), (tmp_path / "ab12.log").exists()) == ([], stays)


def test_an_id_wins_over_a_name_and_a_name_over_a_prefix(tmp_path: Path):
    for id, name in (("ab12", "web"), ("ab34", "ab12"), ("cd56", "ab3")):
        Journal(tmp_path).write(ContainerRecord(id, "", a_spec(name=name)))
    table = Table(Journal(tmp_path))
    assert [table.find(word).id for word in ("ab12", "/ab12", "ab3", "c")] == ["ab12", "ab34", "cd56", "cd56"]
    with pytest.raises(InvalidArgument, match="Multiple IDs"):
        table.find("ab")
    with pytest.raises(NotFound):
        table.find("")
