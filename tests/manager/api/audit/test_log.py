"""A manager's audit files hold each applied record once, whatever happens to the process and the disk."""

import asyncio
import json
import random
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import msgspec
import pytest
from lib.managers.audit import a_payload, numbers_in
from lib.specs.builders import a_node
from lib.util.private_mounts import private_mounts

from pyswarm.common.audit_record import parse_line, to_lines
from pyswarm.manager.api.audit.files import LogFiles
from pyswarm.manager.api.audit.log import AuditLog, AuditLogs
from pyswarm.manager.store.apply import AuditPayload, Entry, encode_entry
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.proto.paths import NodePaths


def a_log(file: Path, *, file_bytes_max: int = 10**7, queue_bytes_max: int = 10**7, is_replicated=True) -> AuditLog:
    files = LogFiles(file, files_max=3, file_bytes_max=file_bytes_max)
    return AuditLog(files, is_replicated=is_replicated, queue_bytes_max=queue_bytes_max)


def entry(sequence: int, audit: AuditPayload | None, node: str = "") -> bytes:
    return encode_entry(Entry("c", sequence, 1, (Create(a_node(node or f"n{sequence}")),), audit=audit))


def read(log: AuditLog, after: int = 0) -> list[int]:
    with ExitStack() as stack:
        return [record.number for batch in log.read(stack, after=after).batches for record, _ in batch]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "audit" / "audit.log"


def test_only_entries_that_take_effect_are_recorded(file: Path):
    log = a_log(file)
    store = Store(audit=log)
    store.apply(1, entry(1, a_payload("a", "b")))
    store.apply(2, entry(1, a_payload("a", "b")))
    store.apply(3, entry(2, a_payload("conflict"), node="n1"))
    store.apply(4, entry(3, None))
    store.apply(4, entry(4, a_payload("c")))
    log.flush()
    records = [json.loads(line) for line in file.read_bytes().splitlines()]
    assert [(r["number"], r["index"], r["object"]) for r in records] == [(1, 1, "a"), (2, 1, "b"), (3, 4, "c")]
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o600, 0o700)


def test_an_entry_without_records_and_its_snapshot_keep_their_released_form():
    assert len(msgspec.msgpack.decode(entry(1, None))) == 5
    store = Store()
    store.apply(1, entry(1, None))
    assert b"audit" not in b"".join(store.snapshot())


@pytest.mark.long
def test_replay_completes_a_file_that_was_cut_at_any_byte(file: Path):
    def replay() -> bytes:
        log = a_log(file)
        store = Store(audit=log)
        store.apply(1, entry(1, a_payload("a", "b")))
        store.apply(2, entry(2, a_payload("c")))
        log.flush()
        return file.read_bytes()

    whole = replay()
    for size in range(len(whole) + 1):
        file.write_bytes(whole[:size])
        assert replay() == whole


def test_records_reach_the_disk_before_a_snapshot_replaces_their_entries(file: Path, tmp_path: Path):
    store = Store(audit=a_log(file))
    store.apply(1, entry(1, a_payload("a")))
    chunks = list(store.snapshot())
    assert numbers_in(file) == [1]
    store.apply(2, entry(2, a_payload("b")))
    store.restore(1, chunks)
    assert numbers_in(file) == [1, 2]


def test_a_manager_that_starts_from_a_snapshot_continues_the_numbers(file: Path):
    leader = Store()
    leader.apply(1, entry(1, a_payload("a", "b")))
    log = a_log(file)
    follower = Store(audit=log)
    follower.restore(1, leader.backup()[1])
    follower.apply(2, entry(2, a_payload("c")))
    assert read(log) == [3]


def test_rotation_keeps_the_newest_files_within_their_size(file: Path):
    log = a_log(file, file_bytes_max=1000)
    for number in range(1, 41):
        log.append(a_payload("x"), first_number=number)
        log.flush()
    files = sorted(file.parent.iterdir(), reverse=True)
    assert [each.name for each in files] == ["audit.log.2", "audit.log.1", "audit.log"]
    assert max(each.stat().st_size for each in files) <= 1000
    numbers = numbers_in(*files)
    assert numbers == list(range(numbers[0], 41)) == read(log)
    # Killed between the rotation and the next write.
    file.replace(file.with_name("audit.log.1"))
    assert LogFiles(file, files_max=3).recover() == 40


def test_reading_starts_after_any_number_and_skips_damaged_lines(file: Path):
    source = random.Random(1)
    lines = to_lines(a_payload(*("x" * source.randrange(900) for _ in range(90))).data, first_number=1, index=1)
    lines[40], lines[89] = bytes(3000) + b"\n", b'{"number": "x"}\n'
    file.parent.mkdir()
    file.write_bytes(b"".join(lines))
    log = a_log(file)
    for after in range(92):
        assert read(log, after) == [number for number in range(after + 1, 90) if number != 41]


def test_any_damage_to_a_line_gives_a_record_or_none():
    source = random.Random(2)
    (line,) = to_lines(a_payload("web").data, first_number=1, index=1)
    for _ in range(3000):
        damaged = bytearray(line)
        damaged[source.randrange(len(line))] = source.randrange(256)
        record = parse_line(bytes(damaged))
        assert record is None or record.time.timestamp()


def test_a_local_log_continues_its_numbers_after_a_restart(file: Path):
    for _ in range(2):
        log = a_log(file, is_replicated=False)
        log.append(a_payload("a"))
        log.append(a_payload("b"))
        log.flush()
    assert numbers_in(file) == [1, 2, 3, 4]


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    with private_mounts():
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16k", "small", tmp_path], check=True)
        try:
            yield tmp_path
        finally:
            subprocess.run(["umount", tmp_path], check=True)


@pytest.mark.kernel
def test_a_full_disk_stops_nothing_and_loses_only_what_the_queue_cannot_hold(small_disk: Path):
    file, ballast = small_disk / "audit.log", small_disk / "ballast"
    ballast.write_bytes(bytes(12 * 1024))
    log = a_log(file, queue_bytes_max=50 * len(a_payload("x").data))
    store = Store(audit=log)
    for number in range(1, 61):
        store.apply(number, entry(number, a_payload("x")))
    list(store.snapshot())
    assert store.view.count("node") == 60
    assert log.write_error == f"failed to write {file}: No space left on device"
    with ExitStack() as stack:
        assert log.read(stack, after=0).last == 60

    ballast.unlink()
    log.flush()
    store.apply(61, entry(61, a_payload("x")))
    log.flush()
    assert (numbers_in(file), log.write_error) == ([*range(1, 51), 61], "")


def test_logs_of_an_earlier_membership_are_set_aside(tmp_path: Path):
    paths = NodePaths(tmp_path)

    def write(number: int) -> None:
        log = AuditLogs(paths).replicated
        log.append(a_payload("x"), first_number=number)
        log.flush()

    write(7)
    write(8)
    (paths.manager / "audit-started").unlink()
    write(1)
    assert numbers_in(paths.logs / "audit/previous/audit.log") == [7, 8]
    assert numbers_in(paths.logs / "audit/audit.log") == [1]


async def test_queued_records_are_written_when_the_manager_stops(tmp_path: Path):
    logs = AuditLogs(NodePaths(tmp_path))
    task = asyncio.create_task(logs.run())
    await asyncio.sleep(0)
    logs.local.append(a_payload("x"))
    task.cancel()
    await asyncio.wait([task])
    assert numbers_in(tmp_path / "var/log/pyswarm/audit/local.log") == [1]
