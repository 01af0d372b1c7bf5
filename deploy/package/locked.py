"""Print the entries of `requirements.lock` that a node needs, with hashes, omitting test and lint tools.

    python deploy/package/locked.py [NAME...]      also include NAME and its dependencies; `[dev]` names an extra

There is a single lock file, so that nodes run the versions that were tested. This runs before anything is installed.
"""

import re
import sys
import tomllib
from collections.abc import Iterable
from pathlib import Path

_NAME = re.compile(r"[A-Za-z0-9][\w.-]*")
_ENTRY_BEGINS = re.compile(r"^(?=[A-Za-z0-9])", re.MULTILINE)
_NEEDED_BY = re.compile(r"^    # (?:via|  ) ?(\S+)$", re.MULTILINE)
"""pip-compile's note below each entry."""


def node_requirements(root: Path, more: Iterable[str] = ()) -> str:
    """Return requirements for pip. Raises ValueError if the lock lacks a dependency."""
    project = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    wanted = list(project["dependencies"])
    for name in more:
        wanted += project["optional-dependencies"][name[1:-1]] if name.startswith("[") else [name]
    return select_requirements((root / "requirements.lock").read_text(encoding="utf-8"), wanted)


def select_requirements(lock: str, requirements: Iterable[str]) -> str:
    """Return the entries for these requirements and their transitive dependencies."""
    entries = {_name_in(entry): entry for entry in _ENTRY_BEGINS.split(lock) if _NAME.match(entry)}
    needs: dict[str, list[str]] = {}
    for name, entry in entries.items():
        for user in _NEEDED_BY.findall(entry):
            needs.setdefault(user, []).append(name)
    waiting = [_name_in(requirement) for requirement in requirements]
    if missing := sorted(set(waiting) - entries.keys()):
        raise ValueError(f"requirements.lock lacks {', '.join(missing)}. Run `make lock`.")
    wanted: set[str] = set()
    while waiting:
        if (name := waiting.pop()) not in wanted:
            wanted.add(name)
            waiting += needs.get(name, ())
    return "".join(entry for name, entry in entries.items() if name in wanted)


def _name_in(requirement: str) -> str:
    return re.sub(r"[-_.]+", "-", _NAME.findall(requirement.partition("\n")[0])[0]).lower()


if __name__ == "__main__":
    try:
        sys.stdout.write(node_requirements(Path(__file__).resolve().parents[2], sys.argv[1:]))
    except ValueError as error:
        sys.exit(str(error))
