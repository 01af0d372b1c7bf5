"""Execs are remembered in bounded memory."""

from types import SimpleNamespace

import pytest

from pyswarm.engine.streams import execs
from pyswarm.engine.streams.execs import Exec, Execs
from pyswarm.proto.errors import NotFound, ResourceExhausted
from pyswarm.proto.v1 import runtime_pb2 as pb


def an_exec(name: str, *, runs: bool) -> Exec:
    config = pb.ExecConfig(id=name, container="c", args=["x" * (execs.BYTES_MAX // 3)])
    return Exec(config=config, streams=(), keys=b"", was_started=runs, call=object() if runs else None)


def test_the_oldest_idle_exec_is_evicted_and_never_a_running_one() -> None:
    known = Execs()
    for name, runs in (("a", True), ("b", False), ("c", True)):
        known.add(an_exec(name, runs=runs))
    assert known.ids_of("c") == ["a", "c"]
    with pytest.raises(NotFound, match="No such exec instance: b"):
        known.get("b")
    with pytest.raises(ResourceExhausted):
        known.add(an_exec("d", runs=True))


def test_an_ended_exec_is_forgotten_after_ten_minutes(monkeypatch: pytest.MonkeyPatch) -> None:
    known, clock = Execs(), SimpleNamespace(now=0.0)
    monkeypatch.setattr(execs, "time", SimpleNamespace(monotonic=lambda: clock.now))

    def add(name: str) -> Exec:
        known.add(Exec(config=pb.ExecConfig(id=name, container="c"), streams=(), keys=b""))
        return known.get(name)

    add("never started")
    known.end(add("old"), 3)
    clock.now = 599.0
    known.end(add("recent"), 4)
    assert known.get("old").exit_code == 3

    clock.now = 601.0
    add("new")
    assert (known.get("recent").exit_code, known.get("never started").exit_code) == (4, None)
    with pytest.raises(NotFound):
        known.get("old")
