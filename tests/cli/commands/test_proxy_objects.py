"""The proxy's secrets, configs and events are hidden on a terminal, but not from scripts."""

from collections.abc import Iterator
from typing import Any

import pytest
from click import testing
from lib.fakes.live_manager import live_manager

from pyswarm.cli.view.services.proxy_objects import is_routine_proxy_event
from pyswarm.proto.model.objects import Config, Secret
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec

OWN, LOOKALIKE = "pyswarm-proxy-file-a1", "pyswarm-proxy-notes"
EVENTS = ("events", "--since", "1h", "--until", "0s")


@pytest.fixture
def cluster(pyswarm: Any) -> Iterator[None]:
    with live_manager(pyswarm.paths.manager_socket) as live:
        for id, name in (("a1", OWN), ("a2", LOOKALIKE)):
            live.add(Secret(id, spec=SecretSpec(name)), Config(id, spec=ConfigSpec(name)))
        yield


@pytest.mark.long
@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("command", [("secret", "ls"), ("config", "ls"), EVENTS], ids=lambda words: words[0])
def test_only_plain_output_on_a_terminal_hides_them(
    pyswarm: Any, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
):
    assert OWN in pyswarm.ok(*command)
    monkeypatch.setattr(testing._NamedTextIOWrapper, "isatty", lambda _: True)
    result = pyswarm.run(*command)
    assert (OWN in result.out, LOOKALIKE in result.out, result.err.count("--all")) == (False, True, 1)
    for flags in (["--all"], ["--format", "json"], ["--filter", "id=a"], *([["-q"]] if "ls" in command else [])):
        result = pyswarm.run(*command, *flags)
        assert "a1" in result.out
        assert "--all" not in result.err


@pytest.mark.parametrize(
    ("kind", "attributes", "is_hidden"),
    [
        ("service", {"name": "pyswarm-proxy", "version.new": "2"}, True),
        ("service", {"name": "pyswarm-proxy", "updatestate.new": "paused"}, False),
        ("task", {"name": "pyswarm-proxy.1", "service": "pyswarm-proxy", "state.new": "running"}, True),
        ("task", {"name": "pyswarm-proxy.1", "service": "pyswarm-proxy", "state.new": "failed"}, False),
        ("task", {"name": "pyswarm-proxy.1", "service": "pyswarm-proxy", "error.new": "no suitable node"}, False),
        ("task", {"name": "web.1", "service": "web", "state.new": "running"}, False),
    ],
)
def test_the_proxys_failures_are_not_hidden(kind: str, attributes: dict[str, str], is_hidden: bool):
    assert is_routine_proxy_event(kind, "id", attributes) == is_hidden
