"""Read scope.toml, which lists the code to mutate and its tests, and equivalent.toml."""

import tomllib
from dataclasses import dataclass
from pathlib import Path

from mutation.mutants import Mutant, find_mutants

ROOT = Path(__file__).resolve().parents[2]
GROUPS = ("deletes", "access")


@dataclass(frozen=True)
class Scope:
    groups: dict[Mutant, str]
    """Each mutant in scope, and its group."""
    test_files: tuple[str, ...]
    equivalent: dict[str, str]
    """The reasons, by the mutant's name."""
    stale_entries: tuple[str, ...]
    """What the two files name and the source no longer has."""


def read_scope(directory: Path = Path(__file__).parent, root: Path = ROOT) -> Scope:
    scope = tomllib.loads((directory / "scope.toml").read_text())
    groups, stale_entries = {}, []
    for group in GROUPS:
        for path, selection in scope[group].items():
            mutants = find_mutants(path, (root / path).read_text())
            functions = {mutant.function for mutant in mutants}
            named = set() if selection == "all" else set(selection)
            stale_entries += [f"{path}::{name}" for name in sorted(named - functions)]
            groups |= {mutant: group for mutant in mutants if selection == "all" or mutant.function in named}

    files = {pattern: sorted(root.glob(f"tests/{pattern}")) for pattern in scope["tests"]}
    stale_entries += [f"tests/{pattern}" for pattern, matches in files.items() if not matches]
    test_files = dict.fromkeys(str(file.relative_to(root)) for matches in files.values() for file in matches)

    tables = tomllib.loads((directory / "equivalent.toml").read_text())
    equivalent = {f"{function}: {key}": reason for function, table in tables.items() for key, reason in table.items()}
    stale_entries += sorted(equivalent.keys() - {mutant.name for mutant in groups})
    return Scope(groups, tuple(test_files), equivalent, tuple(stale_entries))
