"""Run the CLI, or a module of the tests, on Linux as if on macOS or Windows.

    python tests/lib/windows/other_platforms.py darwin|win32 < COMMANDS
    python tests/lib/windows/other_platforms.py darwin|win32 MODULE

COMMANDS is a JSON list of argument lists, and the output has a status, standard output and standard error for each.
pyswarm's modules see that system's `sys.platform`, and only the standard library that typeshed declares for it. The
daemons' dependencies cannot be imported, and /proc cannot be read. Libraries still run their Linux code. As on
Windows, a file that the process has open cannot be renamed or replaced there.
"""

import ast
import asyncio
import builtins
import json
import os
import runpy
import subprocess
import sys
import tomllib
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple

PLATFORMS = ("darwin", "win32")

_TYPESHED = Path(str(find_spec("mypy").origin)).parent / "typeshed/stdlib"
_STUBS = {
    "os": "os/__init__.pyi",
    "asyncio": "asyncio/__init__.pyi",
    **{name: f"{name}.pyi" for name in ("signal", "socket", "select", "errno", "time", "mmap")},
}
_POSIX_MODULES = {"fcntl", "grp", "pty", "pwd", "resource", "syslog", "termios", "tty"}
_WINREG = SimpleNamespace(HKEY_LOCAL_MACHINE=0, OpenKey=lambda *_: nullcontext(), QueryInfoKey=lambda _: (0, 0, 1))
"""What common/node/instance.py reads of the registry."""
_DESCRIPTORS_MAX = 128


class Outcome(NamedTuple):
    status: int
    out: str
    err: str


def run_on(platform: str, commands: Sequence[Sequence[str]], environment: Mapping[str, str]) -> list[Outcome]:
    """Run the commands in one process. An argument list may begin with NAME=VALUE, as in a shell."""
    done = subprocess.run(
        [sys.executable, "-P", __file__, platform],
        input=json.dumps(commands), env=environment, capture_output=True, text=True, check=False, timeout=100,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return [Outcome(*each) for each in json.loads(done.stdout)]


def run_module_on(platform: str, module: str) -> str:
    """Run a module under `tests` as the main program, and return its output."""
    command = [sys.executable, "-P", __file__, platform, module]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)
    assert done.returncode == 0, done.stderr
    return done.stdout


def linux_only_dependencies() -> set[str]:
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    return {each.partition("=")[0].rstrip(">") for each in project["dependencies"] if "== 'linux'" in each}


def missing_names(module: str, platform: str) -> set[str]:
    """Return the names that a module of the standard library has on Linux, and lacks on `platform`."""
    body = ast.parse((_TYPESHED / _STUBS[module]).read_text()).body
    missing = set(_declared(body, "linux")) - set(_declared(body, platform))
    # asyncio re-exports these with `import *`.
    return missing | ({"open_unix_connection", "start_unix_server"} if platform == "win32" else set())


def _declared(body: list[ast.stmt], platform: str) -> Iterator[str]:
    for statement in body:
        if isinstance(statement, ast.If):
            system = SimpleNamespace(platform=platform, version_info=sys.version_info)
            holds = eval(ast.unparse(statement.test), {"sys": system})
            yield from _declared(statement.body if holds else statement.orelse, platform)
        elif isinstance(statement, ast.FunctionDef | ast.ClassDef):
            yield statement.name
        elif isinstance(statement, ast.AnnAssign | ast.Assign):
            yield ast.unparse(statement.target if isinstance(statement, ast.AnnAssign) else statement.targets[0])
        elif isinstance(statement, ast.ImportFrom):
            yield from (alias.asname for alias in statement.names if alias.asname)


class _ModuleView:
    def __init__(self, module: ModuleType, missing: set[str], **replaced: Any) -> None:
        vars(self).update(_module=module, _missing=missing, **replaced)

    def __getattr__(self, name: str) -> Any:
        if name in self._missing:
            raise AttributeError(f"module {self._module.__name__!r} has no attribute {name!r} on this platform")
        return getattr(self._module, name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._module, name, value)


def _imitate(platform: str) -> None:
    real_import = builtins.__import__
    blocked = linux_only_dependencies() | (_POSIX_MODULES if platform == "win32" else set())

    @cache
    def view(name: str) -> _ModuleView:
        if name == "sys":
            return _ModuleView(sys, set(), platform=platform)
        if name == "asyncio" and platform == "win32":
            asyncio = real_import(name)
            return _ModuleView(asyncio, missing_names(name, platform), ProactorEventLoop=asyncio.SelectorEventLoop)
        return _ModuleView(real_import(name), missing_names(name, platform))

    def restricted_import(name: str, globals: Any = None, *rest: Any, **options: Any) -> Any:
        if globals and globals.get("__name__", "").startswith("pyswarm."):
            if name.partition(".")[0] in blocked:
                raise ModuleNotFoundError(f"No module named {name!r} on this platform")
            if name == "winreg" and platform == "win32":
                return _WINREG
            if name == "sys" or name in _STUBS:
                return view(name)
        return real_import(name, globals, *rest, **options)

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys/")):
            raise FileNotFoundError(2, "No such file or directory on this platform", str(arguments[0]))
        if event == "os.rename" and platform == "win32" and any(map(_is_open, arguments[:2])):
            raise PermissionError(13, "The file is in use", str(arguments[1]))
        assert event != "subprocess.Popen" or arguments[0] != sys.executable, "no daemon runs on this platform"

    def not_implemented(*_: object) -> None:
        raise NotImplementedError("not on this platform")

    builtins.__import__ = restricted_import
    sys.addaudithook(audit)
    if platform == "win32":
        # As in ProactorEventLoop. gRPC then takes the path that it takes on Windows.
        for method in ("add_signal_handler", "add_reader", "add_writer", "create_unix_connection"):
            setattr(asyncio.SelectorEventLoop, method, not_implemented)


def _is_open(path: str) -> bool:
    for descriptor in range(_DESCRIPTORS_MAX):
        with suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), os.stat(path)):
                return True
    return False


def _run(words: list[str]) -> Outcome:
    from click.testing import CliRunner

    from pyswarm.cli.main import cli

    variables = {}
    while words and words[0].partition("=")[0].isupper():
        name, _, value = words.pop(0).partition("=")
        variables[name] = value
    done = CliRunner().invoke(cli, words, env=variables, prog_name="pyswarm")
    if done.exception is not None and not isinstance(done.exception, SystemExit):
        return Outcome(-1, done.stdout, "".join(traceback.format_exception(done.exception, limit=-3)))
    return Outcome(done.exit_code, done.stdout, done.stderr)


if __name__ == "__main__":
    _imitate(sys.argv[1])
    if sys.argv[2:]:
        sys.path.insert(0, str(Path(__file__).parents[2]))
        runpy.run_module(sys.argv[2], run_name="__main__")
    else:
        print(json.dumps([_run(words) for words in json.load(sys.stdin)]))
