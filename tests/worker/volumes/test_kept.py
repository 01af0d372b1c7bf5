"""What a node remembers of the volumes in which services have their data."""

from pathlib import Path
from unittest.mock import Mock

from pyswarm.common.node.kept_volumes import is_damaged, read_kept_volumes
from pyswarm.common.node.required_volumes import RequiredVolume
from pyswarm.worker.volumes.kept import KeptVolumes


def test_the_managers_records_are_readable_also_after_a_restart(tmp_path: Path):
    file = tmp_path / "volumes.json"
    kept = KeptVolumes(file)
    kept.keep_only({"a": "db", "b": "web"})
    kept.take({"c": "web"})
    kept.forget(["b", "unknown"])
    assert read_kept_volumes(file) == {"a": "db", "c": "web"}
    KeptVolumes(file).forget(["a"])
    assert read_kept_volumes(file) == {"c": "web"}


def test_a_damaged_file_is_rewritten(tmp_path: Path):
    file = tmp_path / "volumes.json"
    file.write_text('{"a": ')
    assert read_kept_volumes(file) == {}
    KeptVolumes(file).keep_only({"a": "db"})
    assert read_kept_volumes(file) == {"a": "db"}


def test_a_damaged_file_is_rewritten_also_if_the_managers_send_no_volumes(tmp_path: Path):
    file = tmp_path / "volumes.json"
    file.write_text('{"a": ')
    KeptVolumes(file).keep_only({})
    assert not is_damaged(file)


def test_a_failed_write_is_repeated_at_the_next_update(tmp_path: Path):
    file = tmp_path / "missing" / "volumes.json"
    kept = KeptVolumes(file)
    kept.keep_only({"a": "db"})
    assert not file.exists()
    file.parent.mkdir()
    kept.take({})
    assert read_kept_volumes(file) == {"a": "db"}


def test_an_unchanged_list_is_not_written_again(tmp_path: Path):
    required = Mock(read=Mock(return_value={"a": RequiredVolume("db")}))
    kept = KeptVolumes(file := tmp_path / "volumes.json", required)
    kept.take({"b": "web"})
    file.unlink()
    kept.take({"b": "web"})
    assert (file.exists(), required.write.called) == (False, False)


def test_a_missing_file_is_not_taken_for_a_damaged_one(tmp_path: Path):
    KeptVolumes(tmp_path / "volumes.json").keep_only({})
    assert not (tmp_path / "volumes.json").exists()
