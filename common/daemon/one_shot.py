"""Run one of pyswarmd's one-shot commands: JSON options on standard input, one JSON object on standard output.

    {"ok": true, …}    or    {"ok": false, "code": "…", "message": "…", "remedy": "…"} and exit status 1

The response always has this form (docs/contributing/internal-interfaces.md). An internal error also prints its
traceback to standard error.
"""

import argparse
import errno
import json
import sys
import traceback
from collections.abc import Callable
from typing import Any, NoReturn

from pyswarm.common.node.settings_file import check_settings
from pyswarm.proto.errors import DISK_FULL_REMEDY, Internal, InvalidArgument, ResourceExhausted, SwarmError
from pyswarm.proto.paths import NodePaths

Work = Callable[[NodePaths, dict[str, Any]], dict[str, Any]]


def run(work: Work, *, description: str, creates_node: bool = False) -> NoReturn:
    """Print the result or error of `work`, and exit. With `creates_node`, an invalid `config.toml` is an error."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--root", default=None, help="root directory for state and sockets (PYSWARM_ROOT, /)")
    paths = NodePaths.from_environment(parser.parse_args().root)
    try:
        options = _options(sys.stdin.read())
        if creates_node:
            check_settings(paths)
        response = {"ok": True, **work(paths, options)}
    except SwarmError as error:
        response = _error_response(error)
    except OSError as error:
        response = _error_response(_write_error(error, paths))
    except Exception as error:  # noqa: BLE001 - returned to the caller, with its traceback on standard error
        traceback.print_exc()
        response = _error_response(Internal(f"{type(error).__name__}: {error}"))
    print(json.dumps(response))
    sys.exit(0 if response["ok"] else 1)


def _options(text: str) -> dict[str, Any]:
    try:
        options = json.loads(text or "{}")
    except ValueError as error:
        raise InvalidArgument(f"the options are not JSON: {error}") from error
    if not isinstance(options, dict):
        raise InvalidArgument("the options are not a JSON object")
    return options


def _write_error(error: OSError, paths: NodePaths) -> SwarmError:
    is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
    return ResourceExhausted(
        f"failed to write the node's files: {error.filename or paths.state}: {error.strerror or error}",
        remedy=DISK_FULL_REMEDY if is_full else "Check the permissions on that path, and the health of the disk.",
    )


def _error_response(error: SwarmError) -> dict[str, Any]:
    return {"ok": False, "code": error.code, "message": error.message, "remedy": error.remedy}
