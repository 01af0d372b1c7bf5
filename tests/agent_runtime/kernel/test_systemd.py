"""The systemd D-Bus client: its requests, and how it handles the replies."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.fakes.systemd import FakeSystemd, fake_systemd

from pyswarm.agent_runtime.kernel import systemd as systemd_module
from pyswarm.agent_runtime.kernel.systemd import Manager, NoSuchUnit, SystemdError, UnitExists
from pyswarm.proto.errors import Unavailable


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeSystemd]:
    monkeypatch.setenv("DBUS_SESSION_BUS_ADDRESS", f"unix:path={tmp_path}/bus,guid=1")
    with fake_systemd(tmp_path / "bus") as running:
        yield running


def test_a_scope_starts_with_its_processes_and_properties(systemd: FakeSystemd) -> None:
    with Manager(user_instance=True) as manager:
        manager.start_scope("a.scope", [12, 13], [("Delegate", ("b", True))])
        manager.set_properties("a.scope", [("MemoryMax", ("t", 5))])
    assert systemd.scopes == {"a.scope": {"PIDs": [12, 13], "Delegate": True, "MemoryMax": 5}}


def test_an_existing_unit_and_a_missing_one_are_different_errors(systemd: FakeSystemd) -> None:
    systemd.scopes["a.scope"] = {}
    with Manager(user_instance=True) as manager:
        with pytest.raises(UnitExists):
            manager.start_scope("a.scope", [12], [])
        with pytest.raises(NoSuchUnit):
            manager.set_properties("b.scope", [])


def test_stopping_a_scope_is_idempotent(systemd: FakeSystemd) -> None:
    systemd.scopes["a.scope"] = {}
    with Manager(user_instance=True) as manager:
        manager.stop("a.scope")
        assert systemd.scopes == {}
        manager.stop("a.scope")


def test_a_scope_that_systemd_could_not_start_is_an_error(systemd: FakeSystemd) -> None:
    systemd.result = "failed"
    with Manager(user_instance=True) as manager, pytest.raises(SystemdError, match=r"a\.scope: failed"):
        manager.start_scope("a.scope", [12], [])


def test_a_scope_whose_job_never_finishes_is_an_error(systemd: FakeSystemd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(systemd_module, "_TIMEOUT_SECONDS", 0.5)
    systemd.result = None
    with Manager(user_instance=True) as manager, pytest.raises(SystemdError, match=r"did not start a\.scope within"):
        manager.start_scope("a.scope", [12], [])


def test_a_users_systemd_reports_its_cgroup(systemd: FakeSystemd) -> None:
    with Manager(user_instance=True) as manager:
        assert manager.cgroup() == "/user.slice/user-1000.slice/user@1000.service"


def test_a_missing_bus_has_a_remedy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DBUS_SESSION_BUS_ADDRESS", f"unix:path={tmp_path}/none")
    with pytest.raises(Unavailable) as refused:
        Manager(user_instance=True)
    assert "dbus-user-session" in refused.value.remedy
