"""The labs' fake DRBD passes the contract, and leaves nothing behind."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.drbd_contract.beds import FakeBed
from lib.drbd_contract.cases import BlockCases, FileSystemCases, freeze, start_pair
from lib.fakes.drbd_server import drbd_server

pytestmark = [pytest.mark.kernel, pytest.mark.long]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("drbd")
    with drbd_server(directory, notice_seconds=0.1):
        yield directory


@pytest.fixture
def bed(server: Path, tmp_path: Path) -> Iterator[FakeBed]:
    bed = FakeBed(server, tmp_path)
    yield bed
    for host in (bed.a, bed.b):
        bed.lose_power(host)


class TestContract(BlockCases, FileSystemCases):
    pass


def test_a_killed_server_fails_suspended_writes_and_frees_its_loop_devices(tmp_path: Path):
    with drbd_server(tmp_path / "server", notice_seconds=0.1) as process:
        bed = FakeBed(tmp_path / "server", tmp_path)
        start_pair(bed)
        freeze(bed)
        backing_file = Path("/sys/block", Path(bed.a.path).resolve().name, "loop/backing_file")
        name = backing_file.read_text()
        process.kill()
        bed.a.finish()
    assert bed.a.outcome(2) is False
    assert not backing_file.exists() or backing_file.read_text() != name  # another test may have the device by now
