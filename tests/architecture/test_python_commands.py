"""No Python process that we start imports from the working directory: common/interpreter.py builds the commands."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.source_checks.source import ROOT, dotted, imports_of, nodes_of, product_files, top_level

pytestmark = pytest.mark.long

WINDOWS_SERVICE = "worker/docker/windows/service_manager.py"
OWN_COMMANDS = {
    "common/interpreter.py": "the helper",
    "agent_runtime/container/spawner/client.py": "the watchdog of every release finds the spawner by its leading -I",
    "agent_runtime/oci/rootless.py": "repeats the command line that it was started with",
    "deploy/lab/init.py": "imports only the standard library",
    WINDOWS_SERVICE: "the archive's ._pth file fixes the search path",
}
_SCRIPTS = ("deploy/**/*.sh", "deploy/**/*.service", "deploy/aws/*.yaml", "deploy/azure/*.json", "release/*.sh")
_COMMAND = re.compile(
    r"""(?:python[\d.]*|sys\.executable)["'})]*(?P<options>(?: -X \w+| -\w+)*? -[A-Za-z]*[mc])\b""", re.IGNORECASE
)


def test_only_the_helper_runs_this_interpreter() -> None:
    assert {str(file) for file in product_files() if _runs_interpreter(file)} == set(OWN_COMMANDS)


def test_multiprocessing_is_not_used() -> None:
    """It starts `python -c`."""
    for file in product_files():
        assert "multiprocessing" not in {top_level(module) for module, _ in imports_of(file)}, file
        assert "ProcessPoolExecutor" not in (ROOT / file).read_text(), file


def test_only_pyswarmd_starts_python_without_options() -> None:
    callers = {str(file) for file in product_files() if _calls(file, "daemon_command")}
    assert callers == {f"worker/supervisor/{name}.py" for name in ("daemons", "engine_daemon", "preloader")}


def test_the_children_of_pyswarmd_find_the_pinned_code() -> None:
    """A package's pyswarmd runs with -E, which they must not inherit."""
    for file in product_files():
        if file.is_relative_to("worker/supervisor"):
            for call in _calls(file, "python_command"):
                assert "needs_pythonpath=True" in ast.unparse(call), f"{file}:{call.lineno}"


def test_commands_in_code_and_remedies_ignore_the_working_directory() -> None:
    unsafe = {str(file) for file in product_files() if any(map(_is_unsafe, _texts(file)))}
    assert unsafe == {WINDOWS_SERVICE}


@pytest.mark.parametrize("pattern", _SCRIPTS)
def test_commands_in_scripts_ignore_the_working_directory(pattern: str) -> None:
    lines = [line for file in ROOT.glob(pattern) for line in file.read_text().splitlines()]
    assert lines
    assert [line for line in lines if _is_unsafe(line) and not line.lstrip().startswith("#")] == []


@pytest.mark.parametrize("program", ["python3", '"$python"', "/usr/bin/python3.11", "{sys.executable}"])
def test_the_check_tells_safe_options_from_unsafe_ones(program: str) -> None:
    for options in ("-m a", "-E -c a", "-X utf8 -m a", "-Sm a", "-m a -P"):
        assert _is_unsafe(f"{program} {options}")
    for options in ("-P -m a", "-I -S -c a", "-Im a", "script.py -m"):
        assert not _is_unsafe(f"{program} {options}")


def _runs_interpreter(file: Path) -> bool:
    """Whether it uses `sys.executable` other than as a path or in a message."""
    if "executable" not in (ROOT / file).read_text():
        return False
    uses = {node for node in nodes_of(file) if dotted(node) == "sys.executable"}
    paths = {argument for call in _calls(file, "Path") for argument in call.args}
    messages = {node.value for node in nodes_of(file) if isinstance(node, ast.FormattedValue)}
    return bool(uses - paths - messages)


def _calls(file: Path, name: str) -> list[ast.Call]:
    return [node for node in nodes_of(file) if isinstance(node, ast.Call) and dotted(node.func) == name]


def _is_unsafe(text: str) -> bool:
    return any({"I", "P"}.isdisjoint(match["options"]) for match in _COMMAND.finditer(text))


def _texts(file: Path) -> Iterator[str]:
    """Yield the strings, except docstrings, and each list of arguments as one line."""
    docstrings = {node.value for node in nodes_of(file) if isinstance(node, ast.Expr)}
    for node in nodes_of(file):
        match node:
            case ast.Constant(value=str(text)) if node not in docstrings:
                yield text
            case ast.JoinedStr():
                yield ast.unparse(node)
            case ast.List(elts=words) | ast.Tuple(elts=words) | ast.Call(args=words):
                yield " ".join(str(word.value) if isinstance(word, ast.Constant) else dotted(word) for word in words)
