"""Generate random steps around a mounted folder: what its author and its program do, crashes, `up` and `down` (pure).

Under Compose there is one folder, and the later write wins. So the steps avoid what would be a conflict for pyswarm:
the author leaves alone what the program has ever changed, and the program what the author has changed since the last
`up`. The content, the owner and the mode of a path count separately.
"""

import random
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum
from itertools import count

SERVICES = ("web", "worker")
ROOT = "."

_INDEX = "index.txt"
"""Each of the author's directories has this file for as long as it exists, since git tracks no empty directory."""
_OWNERS = ("0:0", "33:33", "1000:1000", "999:0", "0:50")
_FILE_MODES = ("644", "600", "755", "664", "666", "444")
_DIRECTORY_MODES = ("755", "777", "700", "775", "1777")
_CRASHES_MAX = 2
"""For each service until the next `down`. More would be a crash loop, for which `up` fails."""


class Action(Enum):
    AUTHOR = "author"
    PROGRAM = "program"
    CRASH = "crash"
    UP = "up"
    DOWN = "down"


@dataclass(frozen=True)
class Step:
    """`script` is for a shell in the folder. `service` is the one that runs it, or that crashes."""

    action: Action
    script: str = ""
    service: str = ""

    def __str__(self) -> str:
        return f"{self.action.value} {self.service} {self.script}".rstrip()


class _Kind(Enum):
    FILE = "file"
    DIRECTORY = "directory"
    LINK = "link"


class _Aspect(Enum):
    CONTENT = "content"
    OWNER = "owner"
    MODE = "mode"


def is_untracked(path: str) -> bool:
    """Whether the author keeps this file out of git, if there is a repository."""
    return path.endswith(".local")


def generate(seed: int, length: int, *, has_git: bool) -> list[Step]:
    """Return the author's first files and an `up`, then `length` steps, and a last `up`."""
    return list(_Generator(seed, has_git=has_git).steps(length))


def _is_within(path: str, directory: str) -> bool:
    return path == directory or path.startswith(f"{directory}/")


class _Generator:
    """Each method for a step returns None if no path allows that step."""

    def __init__(self, seed: int, *, has_git: bool) -> None:
        self._random = random.Random(seed)
        self._has_git = has_git
        self._numbers = count(100)
        self._authors = {ROOT: _Kind.DIRECTORY}
        self._programs: dict[str, _Kind] = {}
        self._deleted: list[str] = []
        self._undeployed: set[tuple[str, _Aspect]] = set()
        self._written: set[tuple[str, _Aspect]] = set()
        self._gone: set[str] = set()
        """The author's paths that the program has deleted or renamed."""
        self._crashes: list[str] = []
        self._is_up = False

    def steps(self, length: int) -> Iterator[Step]:
        yield self._create(f"{ROOT}/{_INDEX}", _Kind.FILE)
        for choice in (*[self._add] * 8, self._chmod, self._chown, self._up):
            if step := choice():
                yield step
        always = {self._edit: 5, self._add: 4, self._delete: 3, self._add_again: 2, self._chmod: 2, self._chown: 2}
        running = {self._write: 3, self._write_new: 4, self._remove: 1, self._rename: 2, self._take: 3}
        while length:
            weights: dict[Callable[[], Step | None], int] = always | {self._up: 4}
            if self._is_up:
                weights |= running | {self._crash: 1, self._down: 1}
            if step := self._random.choices(list(weights), list(weights.values()))[0]():
                length -= 1
                yield step
        yield self._up()

    # -- the author

    def _edit(self) -> Step | None:
        if path := self._pick(self._open_to_author(_Aspect.CONTENT, _Kind.FILE)):
            self._undeployed.add((path, _Aspect.CONTENT))
            return Step(Action.AUTHOR, self._fill(path, _Kind.FILE))
        return None

    def _add(self) -> Step | None:
        parent = self._pick(self._open_to_author(_Aspect.CONTENT, _Kind.DIRECTORY))
        kind = self._new_kind()
        suffix = self._random.choice((".py", ".conf", ".html", ".local")) if kind is _Kind.FILE else ""
        return self._create(f"{parent}/a{next(self._numbers)}{suffix}", kind)

    def _add_again(self) -> Step | None:
        """Reuse a deleted name, perhaps for another kind of file."""
        parents = self._open_to_author(_Aspect.CONTENT, _Kind.DIRECTORY)
        free = [path for path in self._deleted if path.rpartition("/")[0] in parents and path not in self._authors]
        path = self._pick([path for path in free if not any(_is_within(each, path) for each, _ in self._written)])
        return self._create(path, self._new_kind()) if path else None

    def _create(self, path: str, kind: _Kind) -> Step:
        entries = {path: kind} | ({f"{path}/{_INDEX}": _Kind.FILE} if kind is _Kind.DIRECTORY else {})
        self._authors |= entries
        self._undeployed |= {(entry, aspect) for entry in entries for aspect in _Aspect}
        return Step(Action.AUTHOR, "; ".join(self._fill(*entry) for entry in entries.items()))

    def _delete(self) -> Step | None:
        """Delete as git does: a directory stays while it has files of the program."""

        def is_kept(path: str) -> bool:
            return (path, _Aspect.CONTENT) in self._written or (self._has_git and is_untracked(path))

        candidates = [path for path in self._authors if path != ROOT and not path.endswith(_INDEX)]
        path = self._pick([path for path in candidates if not any(map(is_kept, self._below(self._authors, path)))])
        if not path:
            return None
        commands = []
        for entry in sorted(self._below(self._authors, path), reverse=True):
            is_directory = self._authors.pop(entry) is _Kind.DIRECTORY
            commands.append(f"rmdir --ignore-fail-on-non-empty {entry}" if is_directory else f"rm {entry}")
            self._undeployed |= {(entry, aspect) for aspect in _Aspect}
        self._deleted.append(path)
        return Step(Action.AUTHOR, "; ".join(commands))

    def _chmod(self) -> Step | None:
        if path := self._pick(self._open_to_author(_Aspect.MODE, _Kind.FILE, _Kind.DIRECTORY)):
            self._undeployed.add((path, _Aspect.MODE))
            return Step(Action.AUTHOR, f"chmod {self._mode(self._authors[path])} {path}")
        return None

    def _chown(self) -> Step | None:
        if path := self._pick(self._open_to_author(_Aspect.OWNER, _Kind.FILE, _Kind.DIRECTORY)):
            self._undeployed.add((path, _Aspect.OWNER))
            return Step(Action.AUTHOR, f"chown {self._random.choice(_OWNERS)} {path}")
        return None

    def _open_to_author(self, aspect: _Aspect, *kinds: _Kind) -> list[str]:
        paths = [path for path, kind in self._authors.items() if kind in kinds and path not in self._gone]
        return [path for path in paths if (path, aspect) not in self._written]

    # -- the program

    def _write(self) -> Step | None:
        if path := self._pick(self._open_to_program(_Aspect.CONTENT, _Kind.FILE)):
            self._written.add((path, _Aspect.CONTENT))
            return self._in_container(self._fill(path, _Kind.FILE))
        return None

    def _write_new(self) -> Step | None:
        path, kind = self._new_program_path(), self._new_kind()
        self._programs[path] = kind
        self._written.add((path, _Aspect.CONTENT))
        return self._in_container(self._fill(path, kind))

    def _remove(self) -> Step | None:
        if path := self._pick_movable():
            self._move_away(path)
            return self._in_container(f"rm -r {path}")
        return None

    def _rename(self) -> Step | None:
        path, destination = self._pick_movable(), self._new_program_path()
        if not path or _is_within(destination, path):
            return None
        for entry, kind in self._move_away(path).items():
            self._programs[destination + entry.removeprefix(path)] = kind
        self._written.add((destination, _Aspect.CONTENT))
        return self._in_container(f"mv {path} {destination}")

    def _take(self) -> Step | None:
        """Change the owner of a tree, as an entrypoint does, or the mode of one path."""
        visible = self._visible()
        if self._random.random() < 0.3:
            if not (path := self._pick(self._open_to_program(_Aspect.MODE, _Kind.FILE, _Kind.DIRECTORY))):
                return None
            self._written.add((path, _Aspect.MODE))
            return self._in_container(f"chmod {self._mode(visible[path])} {path}")
        changed = [path for path, aspect in self._undeployed if aspect is _Aspect.OWNER]
        if not (path := self._pick([path for path in visible if not self._below(changed, path)])):
            return None
        self._written |= {(entry, _Aspect.OWNER) for entry in self._below(visible, path)}
        return self._in_container(f"chown -hR {self._random.choice(_OWNERS)} {path}")

    def _visible(self) -> dict[str, _Kind]:
        """Return the paths that exist under Compose, less directories that only the program's files keep."""
        return {path: kind for path, kind in self._authors.items() if path not in self._gone} | self._programs

    def _open_to_program(self, aspect: _Aspect, *kinds: _Kind) -> list[str]:
        paths = [path for path, kind in self._visible().items() if kind in kinds]
        return [path for path in paths if (path, aspect) not in self._undeployed]

    def _new_program_path(self) -> str:
        return f"{self._pick(self._open_to_program(_Aspect.CONTENT, _Kind.DIRECTORY))}/p{next(self._numbers)}"

    def _pick_movable(self) -> str:
        changed = [path for path, _ in self._undeployed]
        return self._pick([path for path in self._visible() if path != ROOT and not self._below(changed, path)])

    def _move_away(self, path: str) -> dict[str, _Kind]:
        entries = {entry: kind for entry, kind in self._visible().items() if _is_within(entry, path)}
        self._programs = {entry: kind for entry, kind in self._programs.items() if entry not in entries}
        self._gone |= set(entries)
        self._written |= {(entry, aspect) for entry in entries for aspect in _Aspect}
        return entries

    def _in_container(self, script: str) -> Step:
        return Step(Action.PROGRAM, script, self._random.choice(SERVICES))

    # -- the services

    def _up(self) -> Step:
        self._is_up = True
        self._undeployed.clear()
        return Step(Action.UP)

    def _down(self) -> Step:
        self._is_up = False
        self._crashes.clear()
        return Step(Action.DOWN)

    def _crash(self) -> Step | None:
        if service := self._pick([name for name in SERVICES if self._crashes.count(name) < _CRASHES_MAX]):
            self._crashes.append(service)
            return Step(Action.CRASH, service=service)
        return None

    # -- choices

    def _pick(self, candidates: list[str]) -> str:
        return self._random.choice(candidates) if candidates else ""

    def _new_kind(self) -> _Kind:
        return self._random.choices(list(_Kind), (6, 3, 1))[0]

    def _mode(self, kind: _Kind) -> str:
        return self._random.choice(_DIRECTORY_MODES if kind is _Kind.DIRECTORY else _FILE_MODES)

    def _fill(self, path: str, kind: _Kind) -> str:
        """All contents have the same size, so that only a look at them or at their times reveals a change."""
        if kind is _Kind.FILE:
            return f"echo {next(self._numbers):06} > {path}"
        if kind is _Kind.LINK:
            return f"ln -s {self._random.choice((_INDEX, '..', '/etc', 'missing'))} {path}"
        return f"mkdir {path}"

    @staticmethod
    def _below(paths: Iterable[str], directory: str) -> list[str]:
        return [path for path in paths if _is_within(path, directory)]
