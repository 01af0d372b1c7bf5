"""Untrusted text cannot control the terminal or forge a line, whichever command prints it."""

import ast
import io
import json
import logging
import sys
from collections.abc import Callable
from typing import Any

import click
import pytest
from lib.source_checks.source import ROOT, dotted, nodes_of, product_files
from lib.specs.builders import a_node, a_task
from msgspec.structs import replace

from pyswarm.cli.commands.shared import echo_event, echo_list, echo_objects, echo_template, echo_warnings
from pyswarm.cli.main import cli
from pyswarm.cli.output import echo_document, escaped_streams
from pyswarm.cli.view.logs import LogStyle, log_lines
from pyswarm.cli.view.pretty import render_fields
from pyswarm.cli.view.services.why import explanation_text
from pyswarm.cli.view.table import column
from pyswarm.common import log
from pyswarm.engine.docker_json.responses import TaskResponses, node_response
from pyswarm.engine.docker_json.top import top_json
from pyswarm.engine.http.errors import message_of
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import control_pb2, runtime_pb2, types_pb2

HOSTILE = "a\x1b]0;title\x07\x1b[2J\x00\x08\x7f\x85\x9b\u202e\u2066\u2028\rb\tc\nFORGED é"
ROW = {"ID": HOSTILE, "Labels": {HOSTILE: [HOSTILE]}}
COLUMNS = [column("ID", "ID")]


def assert_safe(text: str) -> None:
    lines = text.split("\n")
    assert "FORGED é" in text
    assert [line for line in lines if not line.replace("\t", "").isprintable() or line.startswith("FORGED")] == []


def printed(echo: Callable[[], object], monkeypatch: pytest.MonkeyPatch, *, is_terminal: bool) -> str:
    class Output(io.StringIO):
        def isatty(self) -> bool:
            return is_terminal

    output = Output()
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", output)
        patch.setattr(sys, "stderr", output)
        with escaped_streams():
            echo()
    return output.getvalue()


def _list(format_: str, *, quiet: bool = False) -> Callable[[], None]:
    return lambda: echo_list([ROW], COLUMNS, format_=format_, quiet=quiet)


EXPLANATION = control_pb2.Explanation(
    name=HOSTILE, state=HOSTILE, facts=[HOSTILE], remedies=[HOSTILE], steps=[control_pb2.Step(what=HOSTILE)]
)
EVENT = {"Type": "container", "Action": HOSTILE, "Actor": {"ID": "x", "Attributes": {HOSTILE: HOSTILE}}}
VIEWS: dict[str, Callable[[], None]] = {
    "table": _list(""),
    "ids": _list("", quiet=True),
    "table template": _list("table {{.ID}}\\t{{.Labels}}"),
    "json lines": _list("json"),
    "inspect": lambda: echo_objects([ROW], ""),
    "pretty": lambda: click.echo(render_fields([("A", HOSTILE), ("B", [HOSTILE]), ("C", {HOSTILE: HOSTILE})])),
    "why": lambda: click.echo(explanation_text(EXPLANATION, now=0)),
    "event": lambda: echo_event(EVENT, 1.0, ""),
    "warning": lambda: echo_warnings([HOSTILE]),
}


@pytest.mark.parametrize("is_terminal", [True, False])
@pytest.mark.parametrize("view", VIEWS)
def test_views_escape_values(view: str, is_terminal: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    assert_safe(printed(VIEWS[view], monkeypatch, is_terminal=is_terminal))


@pytest.mark.parametrize("template", ["{{.ID}}", "{{println .ID}}", "{{range $k, $v := .Labels}}{{$k}}{{$v}}{{end}}"])
def test_templates_escape_values_on_a_terminal(template: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert_safe(printed(lambda: echo_template(template, ROW), monkeypatch, is_terminal=True))
    assert_safe(printed(_list(template), monkeypatch, is_terminal=True))


def test_a_template_keeps_its_own_colours_and_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    text = printed(lambda: echo_template("\x1b[1m{{.A}}\\n", {"A": "\x1b\n"}), monkeypatch, is_terminal=True)
    assert text == "\x1b[1m\\u001b\\n\n\n"


def test_redirected_templates_and_documents_are_exact(monkeypatch: pytest.MonkeyPatch) -> None:
    for echo in (lambda: echo_template("{{.ID}}", ROW), _list("{{.ID}}"), lambda: echo_document(HOSTILE)):
        assert printed(echo, monkeypatch, is_terminal=False) == f"{HOSTILE}\n"
    assert "\x1b" not in printed(lambda: echo_document(HOSTILE), monkeypatch, is_terminal=True)


@pytest.mark.parametrize("is_terminal", [True, False])
def test_json_is_lossless(is_terminal: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    for echo in (_list("json"), _list("{{json .}}"), lambda: echo_template("{{json .}}", ROW)):
        assert json.loads(printed(echo, monkeypatch, is_terminal=is_terminal)) == ROW
    assert json.loads(printed(VIEWS["inspect"], monkeypatch, is_terminal=is_terminal)) == [ROW]


def test_a_new_command_and_its_errors_are_safe_by_default(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    @click.command()
    def careless() -> None:
        click.echo(HOSTILE.replace("\n", " "), color=True)
        print(HOSTILE.replace("\n", " "))
        raise Unavailable(HOSTILE)

    monkeypatch.setattr(cli, "resolve_command", lambda *_: ("careless", careless, []))
    result = pyswarm.run("careless")
    assert_safe(result.out)
    assert_safe(result.err)


def test_log_prefixes_are_escaped_and_log_data_is_not() -> None:
    line = log_lines(types_pb2.LogLines(data=b"\x1b[1m"), HOSTILE, HOSTILE, LogStyle(details=True)).decode()
    assert line.endswith(" \x1b[1m\n")
    assert_safe(line.removesuffix("\x1b[1m\n"))


def test_the_error_fields_of_dockers_api_are_escaped() -> None:
    task = replace(a_task(), status=TaskStatus(TaskState.FAILED, err=HOSTILE))
    node = replace(a_node(), status=replace(a_node().status, message=HOSTILE))
    assert_safe(message_of(Unavailable(HOSTILE)))
    assert_safe(TaskResponses({}, {}, {}).of(task)["Status"]["Err"])
    assert_safe(node_response(node, {})["Status"]["Message"])
    processes = runtime_pb2.TopContainerResponse(processes=[runtime_pb2.ProcessRow(command=HOSTILE)])
    assert_safe(top_json(processes, "", 0)["Processes"][0][-1])


def test_daemon_logs_are_escaped(monkeypatch: pytest.MonkeyPatch) -> None:
    output, root = io.StringIO(), logging.getLogger()
    monkeypatch.setattr(sys, "stderr", output)
    monkeypatch.setattr(root, "handlers", [])
    log.configure(component="test", level=logging.getLevelName(root.level))
    log.get_logger("test").error(HOSTILE, short="\x1b[2J", long=HOSTILE)
    logging.getLogger("library").error(HOSTILE, exc_info=ValueError(HOSTILE))
    assert_safe(output.getvalue())


RAW_WRITERS = {
    "cli/commands/containers/cp.py",  # an archive
    "cli/commands/containers/task_copy.py",  # an archive
    "cli/commands/containers/stats.py",  # clears the screen
    "cli/commands/containers/stdio_stream.py",  # attach and exec
    "cli/commands/images/run_build.py",  # an archive
    "cli/atomic_file.py",  # an archive
    "cli/commands/shared.py",  # templates
    "cli/commands/monitoring/usage.py",  # clears the screen
    "cli/commands/volumes/kept.py",  # an archive, never to a terminal
    "cli/commands/volumes/target_contents.py",  # a file from a backup, never to a terminal
    "cli/output.py",
    "cli/progress/build_display.py",  # the redrawn progress
    "cli/progress/reporter.py",  # the redrawn progress
    "cli/view/logs.py",  # logs
}


@pytest.mark.long
def test_only_the_known_modules_bypass_the_escaping() -> None:
    raw = ("write_raw", "stdout.buffer", "stderr.buffer", "__stdout__", "__stderr__", "get_binary_stream")
    writers = {
        str(file)
        for file in product_files()
        if str(file).startswith(("cli/", "deploy/machines/"))
        if any(map((ROOT / file).read_text().__contains__, raw))  # parsing all of them takes two seconds
        for node in nodes_of(file)
        if isinstance(node, ast.Name | ast.Attribute | ast.FunctionDef)
        and (node.name if isinstance(node, ast.FunctionDef) else dotted(node)).endswith(raw)
    }
    assert writers == RAW_WRITERS
