"""Interrupting `pyswarm lab up` leaves no process that `lab down` would not find."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.deploy.lab import machine, registry
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.switch import Switch

pytestmark = pytest.mark.kernel


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> Iterator[list["subprocess.Popen[bytes]"]]:
    """The processes that were started to stay."""
    processes: list[subprocess.Popen[bytes]] = []

    class Noted(subprocess.Popen):  # type: ignore[type-arg]
        def __init__(self, *arguments, **options) -> None:
            super().__init__(*arguments, **options)
            if options.get("start_new_session"):
                processes.append(self)

    monkeypatch.setattr(subprocess, "Popen", Noted)
    yield processes
    for process in processes:
        process.kill()
        process.wait()


def interrupt(*_: object, **__: object) -> None:
    raise KeyboardInterrupt


def test_an_interrupted_host_start_leaves_no_process(
    started: list["subprocess.Popen[bytes]"], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Lab.create(f"inte{os.getpid():x}", managers=1, workers=0, labs=tmp_path).host("m1")
    monkeypatch.setattr(machine, "only_child", interrupt)
    with pytest.raises(KeyboardInterrupt):
        host.boot()
    assert [process.wait(TIMEOUT_SECONDS) is not None for process in started] == [True]
    host.kill()


def test_an_interrupted_switch_start_leaves_no_process(
    started: list["subprocess.Popen[bytes]"], monkeypatch: pytest.MonkeyPatch
) -> None:
    made = Switch()
    monkeypatch.setattr(made, "ip", interrupt)
    with pytest.raises(KeyboardInterrupt):
        made.start()
    assert [process.wait(TIMEOUT_SECONDS) is not None for process in started] == [True]
    assert not made.is_running


def test_an_interrupted_registry_start_leaves_no_process(
    started: list["subprocess.Popen[bytes]"], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = Switch()
    made.start()
    monkeypatch.setattr(registry, "_is_listening", interrupt)
    monkeypatch.setattr(registry.shutil, "which", lambda _: "/bin/sleep")
    monkeypatch.setattr(made, "command", lambda *_: ["sleep", "infinity"])
    with pytest.raises(KeyboardInterrupt):
        registry.start_registry(tmp_path, made)
    made.stop()
    assert [process.wait(TIMEOUT_SECONDS) is not None for process in started] == [True, True]
