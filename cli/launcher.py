"""The `pyswarm` console script: run `main.py` with less work at the interpreter's start and exit.

This changes the whole process, so programs that embed the CLI call `main.main` instead. See
docs/contributing/decisions/command-start-up.md.
"""

import atexit
import gc
import os
import sys


def main() -> None:
    # Before the first import: imports create many objects but no garbage.
    gc.set_threshold(100_000)
    statuses: list[int] = []
    # Registered first, so it runs last: after threads have ended, and after the exit handlers of libraries.
    atexit.register(_exit_without_teardown, statuses)

    try:
        from pyswarm.cli.main import main as run_command

        run_command()
    except SystemExit as request:
        if isinstance(request.code, int):
            statuses.append(request.code)
        raise
    except KeyboardInterrupt:  # during the imports, or while an interrupted command exits
        statuses.append(130)
        sys.exit(130)
    except Exception as error:
        root = os.path.dirname(os.path.dirname(__file__))
        if _is_unbuilt_clone(root):
            error.add_note(
                f"The sources in {root} are newer than the code that is generated from them, as after `git pull`. "
                "Run `make build` there. On a node, `pyswarm doctor` then says whether its daemons need a restart."
            )
        raise
    finally:
        sys.unraisablehook = _report_unless_interrupted


def _report_unless_interrupted(unraisable: "sys.UnraisableHookArgs") -> None:
    """Print no traceback for Ctrl-C while Python waits for threads or runs exit handlers."""
    if unraisable.exc_type is not KeyboardInterrupt:
        sys.__unraisablehook__(unraisable)


def _is_unbuilt_clone(root: str) -> bool:
    if not os.path.exists(f"{root}/Makefile"):
        return False
    times = {entry.name: entry.stat().st_mtime for entry in os.scandir(f"{root}/proto/v1")}
    return any(times[name] > times.get(name.replace(".proto", "_pb2.py"), 0) for name in times)


def _exit_without_teardown(statuses: list[int]) -> None:
    """End the process without freeing each module and class. After an unexpected exception, Python ends it."""
    if statuses:
        for stream in (sys.stdout, sys.stderr):
            try:
                stream.flush()
            except (OSError, ValueError):
                return  # Python's own exit handles a broken or closed stream
        os._exit(statuses[0])
