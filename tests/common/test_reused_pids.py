"""A recorded process is gone when its pid has passed to a thread, as it may after the machine has rebooted."""

import errno
import os
import signal
import threading
from collections.abc import Iterator

import pytest

from pyswarm.common import libc
from pyswarm.deploy.lab.process import ProcessHandle
from pyswarm.worker.supervisor.processes import Process


@pytest.fixture
def thread_id() -> Iterator[int]:
    has_ended = threading.Event()
    thread = threading.Thread(target=has_ended.wait)
    thread.start()
    yield thread.native_id
    has_ended.set()
    thread.join()


def test_a_thread_is_no_process(thread_id: int):
    with pytest.raises(ProcessLookupError):
        libc.pidfd_open(thread_id)


def test_older_kernels_give_the_same_error(monkeypatch: pytest.MonkeyPatch):
    def refuse(*_arguments: int) -> int:
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    monkeypatch.setattr(libc, "_syscall", refuse)
    with pytest.raises(ProcessLookupError):
        libc.pidfd_open(os.getpid())


def test_a_lab_finds_its_process_gone(thread_id: int):
    handle = ProcessHandle(thread_id, start_ticks=1)
    handle.kill()
    assert not handle.send(signal.SIGKILL)


async def test_pyswarmd_finds_its_daemon_gone(thread_id: int):
    process = Process(thread_id, start_ticks=1)
    process.signal(signal.SIGKILL)
    assert await process.exits_within(0)
    assert await process.ended() is None
