"""Hide the programs that `deploy/install-prerequisites.sh` does not declare, as a freshly installed machine would.

A program is declared if it belongs to a listed package, to one of Debian's essential packages, or to a dependency of
either. Tests get a PATH of links to those programs only, and an audit hook refuses commands that name any other
program by its absolute path.
"""

import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any

INSTALL_SCRIPT = Path(__file__).parents[3] / "deploy/install-prerequisites.sh"
LINKS_PARENT, LINKS_PREFIX = Path("/var/tmp"), "pyswarm-programs-"
"""Not in /tmp, which the builder covers with a mount before it runs git."""

LINKS_VARIABLE = "PYSWARM_TEST_PROGRAMS"
"""Names the folder of links. Processes that inherit it keep their parent's PATH."""

_SYSTEM_FOLDERS = ("/usr/sbin", "/usr/bin", "/sbin", "/bin")
_ABSOLUTE_PROGRAM = re.compile(r"(?<![\w./-])(?:/usr(?:/local)?)?/s?bin/[\w.+-]+")
_INSTALL_POLICY = "/usr/sbin/policy-rc.d"
"""A hook of dpkg that belongs to no package; the install script writes it."""
_SPAWN_EVENTS = frozenset({"subprocess.Popen", "os.exec", "os.posix_spawn"})
_groups = {"--node", "--lab", "--tests", "--long-tests"}
"""What `make test-prerequisites` installs for each suite and benchmark."""


class UndeclaredProgram(AssertionError):
    def __init__(self, path: str) -> None:
        super().__init__(
            f"{path} is not declared for this tier: mark the test `long`, and add the package to `long_tests` in "
            f"deploy/{INSTALL_SCRIPT.name} if it is not there"
        )


def declared_packages() -> list[str]:
    return _output(str(INSTALL_SCRIPT), "--list", *sorted(_groups)).split()


def declare_quick_tier() -> None:
    """Leave out the packages that `make test` does not install."""
    _groups.discard("--long-tests")


def declare_group(option: str) -> None:
    """Add a group of the install script for the rest of this run. Only for a suite whose target installs that group."""
    _groups.add(option)
    if links := os.environ.get(LINKS_VARIABLE):
        link_programs(declared_packages(), Path(links))


def link_programs(packages: Collection[str], folder: Path) -> None:
    """Fill `folder` with links to the programs that a minimal Debian has once `packages` are installed."""
    listed = _output("dpkg-query", "--listfiles", *installed_with(packages)).splitlines()
    files = {_without_usr(line) for line in listed}
    for system_folder in _SYSTEM_FOLDERS:
        for program in Path(system_folder).iterdir():
            link = folder / program.name
            # Resolved, because alternatives such as `cc` and `awk` are links that belong to no package.
            if _without_usr(os.path.realpath(program)) in files and not link.is_symlink():
                link.symlink_to(program)


def installed_with(packages: Iterable[str]) -> set[str]:
    """Return the installed packages among these, the essential ones, and all their dependencies."""
    fields = "${db:Status-Status}\t${Package}\t${Essential}\t${Provides}\t${Pre-Depends},${Depends}\n"
    dependencies: dict[str, list[list[str]]] = {}
    providers: dict[str, list[str]] = defaultdict(list)
    pending = [[package] for package in packages]
    for line in _output("dpkg-query", "--show", f"--showformat={fields}").splitlines():
        status, package, essential, provides, depends = line.split("\t")
        if status == "installed":
            dependencies[package] = _parse_relations(depends)
            providers[package].insert(0, package)
            for (virtual,) in _parse_relations(provides):
                providers[virtual].append(package)
            if essential == "yes":
                pending.append([package])
    closure: set[str] = set()
    while pending:
        package = next((provider for alternative in pending.pop() for provider in providers[alternative]), None)
        if package is not None and package not in closure:
            closure.add(package)
            pending += dependencies[package]
    return closure


def refuse_absolute_paths(links: Path) -> None:
    """Make this process raise UndeclaredProgram when it starts a command that names one by its absolute path."""
    declared = {os.path.realpath(program) for program in (sys.executable, _INSTALL_POLICY)}

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event in _SPAWN_EVENTS:
            for path in _ABSOLUTE_PROGRAM.findall(" ".join(map(os.fsdecode, (arguments[0], *arguments[1])))):
                if os.path.isfile(path) and os.path.realpath(path) not in declared:
                    # `declare_group` adds links. A package may have a program of one name in two folders.
                    names = os.listdir(links)
                    declared.update(os.path.realpath(f"{each}/{name}") for each in _SYSTEM_FOLDERS for name in names)
                    if os.path.realpath(path) not in declared:
                        raise UndeclaredProgram(path)

    sys.addaudithook(audit)


def _parse_relations(text: str) -> list[list[str]]:
    """Return the alternatives of each relation in a field such as "libc6 (>= 2.34), mawk | awk:any"."""
    relations = [relation for relation in text.split(",") if relation.strip()]
    return [[option.split()[0].partition(":")[0] for option in relation.split("|")] for relation in relations]


def _without_usr(path: str) -> str:
    """Packages list some files below /bin and /lib, which are links into /usr."""
    return path.removeprefix("/usr")


def _output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout
