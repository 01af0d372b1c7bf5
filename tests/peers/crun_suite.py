"""Run crun's own tests on `pyswarm-oci`, and compare the failures with the known ones.

The tests come with the source of Debian's package. They run in namespaces, so what they create is removed with those.

    python tests/peers/crun_suite.py                              # exits with 1 if any outcome is unexpected
    python tests/peers/crun_suite.py uid mount-ro                 # some of the tests
    OCI_RUNTIME=/usr/bin/crun python tests/peers/crun_suite.py    # for comparison; crun needs cgroup v1 or v2 alone
"""

import importlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import NoReturn

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.runtime.oci_command import PROGRAM
from outcomes import summarize
from source_package import ROOT, source

EXPECTED = {
    "delete-in-created-state": "what is not stopped is deleted with --force alone, as the specification wants it",
    "exec_add_no_new_privileges": "an exec has the container's noNewPrivileges, as with runc",
    "keep-groups": "wants an annotation of crun's",
    "mount-idmapped-mounts": "wants a mount option of crun's, and has the mappings of mounts the wrong way round",
    "preserve-fds-some": "descriptors that are not open cannot be passed on, as with runc",
    "resources-fail-with-enoent": "wants words of crun's",
    "resources-unified-invalid-controller": "wants words of crun's",
    "resources-unified-invalid-key": "wants words of crun's",
    "seccomp-listener": "there is no call for the listener to answer: runc does not hand it over either",
    "start": "reads a file of crun's state",
    "test-detach-tty": "has a number among the words to execute",
    "test_multiple_containers_delete": "wants a flag of crun's, --regex",
}
"""Why a test fails, if it is not skipped: some are for cgroup v2."""
LEFT_OUT = {"test_simple_delete"}
"""On cgroup v1 it leaves a process of the machine frozen, with crun as well."""
_SECONDS = 180
"""For one test, on a busy machine."""
_SKIPPED = 77
_ADAPTER = f"""#!/bin/sh
# Translate those flags of crun's that runc does not have.
for word; do
  shift
  case "$word" in
    --cgroup-manager|cgroupfs|--config|config.json) ;;
    */config.json) cp "$word" . ;;
    *) set -- "$@" "$word" ;;
  esac
done
exec {PROGRAM} "$@"
"""


def main() -> None:
    if os.getpid() != 1:
        subprocess.run([ROOT / "deploy" / "install-prerequisites.sh", "gcc", "libc6-dev", "util-linux"], check=True)
        source("crun")
        alone = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        sys.exit(subprocess.run([*alone, sys.executable, __file__, *sys.argv[1:]], check=False).returncode)
    last_pid = Path("/proc/sys/kernel/ns_last_pid")
    if last_pid.exists():
        last_pid.write_text("10000")  # one of them wants a pid to have five digits
    with tempfile.TemporaryDirectory() as folder:
        _prepare(Path(folder))
        results = run_all(set(sys.argv[1:]))
    sys.exit(report(results))


def _prepare(folder: Path) -> None:
    """Make a working directory as the tests expect it."""
    tests = source("crun") / "tests"
    sys.path.append(str(tests))
    folder.chmod(0o755)  # some containers belong to other users
    (folder / "tests").mkdir()
    (folder / "config.h").write_text("#define HAVE_ERROR_H 1\n")
    init = folder / "tests" / "init"
    subprocess.run(["gcc", "-static", f"-I{folder}", tests / "init.c", "-o", init], check=True)
    adapter = folder / "runtime"
    adapter.write_text(_ADAPTER)
    adapter.chmod(0o755)
    os.environ.update(INIT=str(init), LANG="C")
    os.environ.setdefault("OCI_RUNTIME", str(adapter))
    os.chdir(folder)
    tempfile.tempdir = str(folder)


def run_all(wanted: set[str]) -> dict[str, str]:
    """Run the tests; return each one's outcome: "passed", "skipped", or its failure output."""
    tools = importlib.import_module("tests_utils")
    Path(tools.get_tests_root()).mkdir()
    os.dup2(0, 3)  # one passes it on
    _, terminal = os.openpty()
    # One waits to be called, which has happened by then or never will.
    socket.setdefaulttimeout(1)
    signal.signal(signal.SIGALRM, _on_timeout)
    found = {}
    with _redirected(0, terminal), _redirected(1, terminal):
        for path in sorted((source("crun") / "tests").glob("test_*.py")):
            for name, test in importlib.import_module(path.stem).all_tests.items():
                if name not in LEFT_OUT and (not wanted or name in wanted):
                    found[name] = run(test)
    for name in tools.run_crun_command(["list", "--quiet"]).split():
        tools.run_crun_command(["delete", "--force", name])
    return found


def run(test: Callable[[], int]) -> str:
    with (
        tempfile.TemporaryFile("w+") as output, redirect_stdout(output), redirect_stderr(output),
        _redirected(2, output.fileno()),
    ):  # fmt: skip
        signal.alarm(_SECONDS)
        try:
            code = test()
        except Exception as error:  # noqa: BLE001 - whatever it is, the test has failed
            code = 1
            traceback.print_exc()
            print(getattr(error, "output", ""))
        finally:
            signal.alarm(0)
        output.seek(0)
        return {0: "passed", _SKIPPED: "skipped"}.get(code) or f"returned {code}\n{output.read()}"


@contextmanager
def _redirected(descriptor: int, to: int) -> Iterator[None]:
    """Redirect a file descriptor, also for child processes."""
    kept = os.dup(descriptor)
    os.dup2(to, descriptor)
    try:
        yield
    finally:
        os.dup2(kept, descriptor)
        os.close(kept)


def _on_timeout(*_: object) -> NoReturn:
    raise TimeoutError(f"not done after {_SECONDS} s")


def report(results: dict[str, str]) -> int:
    """Print what failed, and a line of figures; return the exit code."""
    outcomes = [(name, output if output in ("passed", "skipped") else "failed") for name, output in results.items()]
    for name, outcome in outcomes:
        if outcome == "failed":
            print(f"{name}: expected: {EXPECTED[name]}" if name in EXPECTED else f"{name}: FAILED: {results[name]}")
    return summarize(outcomes, EXPECTED)


if __name__ == "__main__":
    main()
