"""Print the entries of `requirements.lock` that a node needs, with hashes, omitting test and lint tools.

    python deploy/package/locked.py [NAME...]      also include NAME and its dependencies; `[dev]` names an extra
    python deploy/package/locked.py --only NAME... only NAME and its dependencies

There is a single lock file, so that nodes run the versions that were tested. This runs before anything is installed.
"""

import re
import sys
import tomllib
from collections.abc import Iterable
from pathlib import Path

_NAME = re.compile(r"[A-Za-z0-9][\w.-]*")
_ENTRY_START = re.compile(r"^(?=[A-Za-z0-9])", re.MULTILINE)
_NEEDED_BY = re.compile(r"^    # (?:via|  ) ?(\S+)$", re.MULTILINE)
"""Matches the `# via` comments in which pip-compile lists the packages that need an entry."""


def node_requirements(root: Path, extras: Iterable[str] = ()) -> str:
    """Return requirements for pip. Raises ValueError if the lock lacks a dependency."""
    project = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    requirements = list(project["dependencies"])
    for name in extras:
        requirements += project["optional-dependencies"][name[1:-1]] if name.startswith("[") else [name]
    return select_requirements((root / "requirements.lock").read_text(encoding="utf-8"), requirements)


def select_requirements(lock: str, requirements: Iterable[str]) -> str:
    """Return the entries for these requirements and their transitive dependencies."""
    entries = {_project_name(entry): entry for entry in _ENTRY_START.split(lock) if _NAME.match(entry)}
    dependencies: dict[str, list[str]] = {}
    for name, entry in entries.items():
        for dependent in _NEEDED_BY.findall(entry):
            dependencies.setdefault(dependent, []).append(name)
    pending = [_project_name(requirement) for requirement in requirements]
    if missing := sorted(set(pending) - entries.keys()):
        raise ValueError(f"requirements.lock lacks {', '.join(missing)}. Run `make lock`.")
    selected: set[str] = set()
    while pending:
        if (name := pending.pop()) not in selected:
            selected.add(name)
            pending += dependencies.get(name, ())
    return "".join(entry for name, entry in entries.items() if name in selected)


def _project_name(requirement: str) -> str:
    return re.sub(r"[-_.]+", "-", _NAME.findall(requirement.partition("\n")[0])[0]).lower()


def _requested_entries(root: Path, arguments: list[str]) -> str:
    if arguments[:1] == ["--only"]:
        return select_requirements((root / "requirements.lock").read_text(encoding="utf-8"), arguments[1:])
    return node_requirements(root, arguments)


if __name__ == "__main__":
    try:
        sys.stdout.write(_requested_entries(Path(__file__).resolve().parents[2], sys.argv[1:]))
    except ValueError as error:
        sys.exit(str(error))
