"""A backup can be read only if it is intact and the key is right."""

import resource
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples

from pyswarm.common.backup.backup_file import (
    KEY_PREFIX,
    BackupReader,
    BackupUnreadable,
    BackupWriter,
    new_key,
    parse_key,
)
from pyswarm.common.backup.metadata import BackupMetadata
from pyswarm.proto.errors import InvalidArgument

KEY = parse_key(new_key())
METADATA = BackupMetadata("cluster1", 42, 1000.5, "0.1.0")
CHUNKS = [b"one", b"", b"three" * 1000]


def written(directory: Path) -> Path:
    path = directory / "backup"
    writer = BackupWriter(path, KEY, METADATA)
    for chunk in CHUNKS:
        writer.add(chunk)
    writer.finish()
    return path


def read(path: Path, key: bytes = KEY) -> tuple[BackupMetadata, list[bytes]]:
    with BackupReader(path, key) as backup:
        return backup.metadata, list(backup.chunks())


def test_a_backup_round_trips(tmp_path: Path):
    path = written(tmp_path)
    assert read(path) == (METADATA, CHUNKS)
    assert path.stat().st_mode & 0o7777 == 0o600
    assert b"cluster1" not in path.read_bytes()


def test_a_wrong_key_cannot_decrypt_a_backup(tmp_path: Path):
    with pytest.raises(BackupUnreadable, match="another key"):
        read(written(tmp_path), parse_key(new_key()))


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    return written(tmp_path_factory.mktemp("whole")).read_bytes()


@pytest.mark.long
@settings(max_examples=examples(150), deadline=None)
@given(cut=st.integers(0, 5400))
def test_a_truncated_file_is_rejected(whole: bytes, tmp_path_factory: pytest.TempPathFactory, cut: int):
    path = tmp_path_factory.getbasetemp() / "cut"
    path.write_bytes(whole[: min(cut, len(whole) - 1)])
    with pytest.raises(BackupUnreadable):
        read(path)


@pytest.mark.long
@settings(max_examples=examples(150), deadline=None)
@given(place=st.integers(0, 5100), bit=st.integers(0, 7))
def test_a_flipped_bit_is_always_detected(whole: bytes, tmp_path_factory: pytest.TempPathFactory, place: int, bit: int):
    damaged = bytearray(whole)
    damaged[place % len(whole)] ^= 1 << bit
    path = tmp_path_factory.getbasetemp() / "flipped"
    path.write_bytes(damaged)
    with pytest.raises(BackupUnreadable):
        read(path)


def test_an_aborted_backup_leaves_no_file_and_keeps_the_old_one(tmp_path: Path):
    path = written(tmp_path)
    before = path.read_bytes()
    writer = BackupWriter(path, KEY, METADATA)
    writer.add(b"half")
    writer.abort()
    assert (list(tmp_path.iterdir()), path.read_bytes()) == ([path], before)


def fill(writer: BackupWriter) -> None:
    for _ in range(300):  # more than a file's buffer, which has 128 KiB since Python 3.14
        writer.add(bytes(1000))


def test_aborting_on_a_full_disk_frees_the_space(tmp_path: Path):
    _, most = resource.getrlimit(resource.RLIMIT_FSIZE)
    writer = BackupWriter(tmp_path / "backup", KEY, METADATA)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10_000, most))
    try:
        with pytest.raises(OSError):
            fill(writer)
        writer.abort()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (most, most))
    assert list(tmp_path.iterdir()) == []


def test_two_backups_of_one_name_do_not_mix(tmp_path: Path):
    path = tmp_path / "backup"
    one, two = (BackupWriter(path, KEY, METADATA) for _ in range(2))
    for writer in (one, two):
        writer.add(CHUNKS[0])
    one.finish()
    assert read(path) == (METADATA, CHUNKS[:1])
    two.abort()
    assert read(path) == (METADATA, CHUNKS[:1])


@pytest.mark.parametrize("text", ["", "hunter2", KEY_PREFIX, KEY_PREFIX + "abc", KEY_PREFIX + "!" * 52])
def test_an_invalid_key_is_rejected(text: str):
    with pytest.raises(InvalidArgument, match="invalid backup key"):
        parse_key(text)
