"""Give the bytecode that root writes into a user's folders to that user, who could otherwise not uninstall pyswarm.

Python's own settings do not suffice. They come too late for what it imports at its start, and without the bytecode
beside the sources, a process compiles its modules again. `python_command` covers the helpers that do not use this.
"""

import os
import sys
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import Any

_set_data = SourceFileLoader.set_data


def give_bytecode_to_folder_owners() -> None:
    """Do so for the modules that are loaded already, and from now on whenever Python writes bytecode."""
    SourceFileLoader.set_data = _set_data_for_folder_owner  # type: ignore[method-assign]
    for module in list(sys.modules.values()):
        spec = getattr(module, "__spec__", None)
        if spec is not None and spec.cached:
            _give_to_folder_owner(Path(spec.cached))


def _set_data_for_folder_owner(self: SourceFileLoader, path: str, *arguments: Any, **options: Any) -> None:
    try:
        _set_data(self, path, *arguments, **options)
    finally:
        _give_to_folder_owner(Path(path))


def _give_to_folder_owner(bytecode: Path) -> None:
    # Python creates __pycache__, or with PYTHONPYCACHEPREFIX any number of folders.
    folders = bytecode.parents if sys.pycache_prefix else bytecode.parents[:2]
    roots_paths = [bytecode]

    # As for Python itself, bytecode that cannot be written is no error.
    with suppress(OSError):
        if bytecode.lstat().st_uid != 0:
            return
        for folder in folders:
            status = folder.stat()
            if status.st_uid != 0:
                for path in roots_paths:
                    os.chown(path, status.st_uid, status.st_gid, follow_symlinks=False)
                return
            roots_paths.append(folder)
