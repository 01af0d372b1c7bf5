"""Find the files that `compose watch` watches, and detect their changes by comparing the results of `stat`.

Polling works alike on every platform and on network file systems. commands/compose/watch.py paces it.
"""

import os
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.document import Table, failure
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import nodes_at, scalars_in, services_of, text_at
from pyswarm.cli.flags.build import directory_of
from pyswarm.cli.library.projects.building.build_inputs import read_recipe
from pyswarm.cli.library.projects.building.builds import ImageBuild, with_builds
from pyswarm.cli.library.projects.mounts.declarations import read_declarations
from pyswarm.cli.library.projects.mounts.model import MountKind
from pyswarm.cli.library.projects.mounts.paths import ProjectPaths
from pyswarm.common.dockerfile.patterns import walk

_TEMPORARY: Final = (".git", ".idea", "__pycache__", "*~", ".*.sw[nopx]", "4913", ".#*", "#*#", "*___jb_*___")
"""The files of git, editors and Python, at any depth."""
_END_BYTES: Final = 65536

Stamps = dict[str, tuple[int, ...]]
"""What changes with a file's content or mode, by path."""


class WatchedPath(NamedTuple):
    """A file, or a directory without what is `ignored`. If there are patterns in `only`, just what they match."""

    path: str
    ignored: tuple[str, ...] = ()
    only: tuple[str, ...] = ()


class _Sources(NamedTuple):
    """A service's local paths. `recipes` are its Dockerfiles and ignore files, and `rules` map to their actions."""

    key: str
    mounts: Sequence[WatchedPath]
    build: ImageBuild | None
    contexts: Mapping[str, WatchedPath]
    recipes: Sequence[WatchedPath]
    rules: Mapping[WatchedPath, str]


def watched_paths(project: Project, keys: Collection[str]) -> set[WatchedPath]:
    """A service's `develop.watch` replaces its build contexts and mounts. Raises SwarmError, OSError."""
    paths = _paths_of(project)
    payloads = (text_at(node) for kind in ("secrets", "configs") for node in nodes_at(project.tree, f"{kind}.*.file"))
    watched = set(map(WatchedPath, (*map(os.path.abspath, project.read_files), *map(paths.absolute, payloads))))
    watched.add(WatchedPath(project.directory, only=(".env", "compose.override.y*ml", "docker-compose.override.y*ml")))
    for sources in _sources_of(project, keys):
        watched.update(sources.recipes, sources.rules or (*sources.mounts, *sources.contexts.values()))
    return watched


def undelivered_files(project: Project, keys: Collection[str]) -> dict[str, set[str]]:
    """Return the files of each service's `sync` rules that it neither mounts nor copies. Raises SwarmError, OSError."""
    undelivered = {}
    for sources in _sources_of(project, keys):
        if synced := [rule for rule, action in sources.rules.items() if action.startswith("sync")]:
            reads = read_recipe(sources.build).patterns if sources.build else {}
            copied = (context._replace(only=reads[name]) for name, context in sources.contexts.items() if name in reads)
            inputs = (WatchedPath(os.path.abspath(file)) for file in project.read_files)
            delivered = map(os.path.normpath, read_stamps((*sources.mounts, *sources.recipes, *copied, *inputs)))
            undelivered[sources.key] = set(map(os.path.normpath, read_stamps(synced))).difference(delivered)
    return undelivered


def _paths_of(project: Project) -> ProjectPaths:
    return ProjectPaths((Path(project.directory).as_posix(),), Path.home().as_posix())


def _sources_of(project: Project, keys: Collection[str]) -> Iterator[_Sources]:
    paths = _paths_of(project)
    built_project, builds = with_builds(project)
    declarations = read_declarations(project, paths)
    shipped = [m for m in declarations.mounts if m.path and declarations.overrides.get(m.path) is not MountKind.HOST]

    for key in keys:
        service = services_of(built_project.tree)[key]
        mounts = [WatchedPath(paths.absolute(mount.path)) for mount in shipped if mount.container.service == key]
        build = next((build for build in builds if build.name == service.text("image")), None)
        contexts, recipes = _build_sources(build) if build is not None else ({}, [])
        yield _Sources(key, mounts, build, contexts, recipes, _watch_rules(service, paths, contexts.values()))


def _build_sources(build: ImageBuild) -> tuple[dict[str, WatchedPath], list[WatchedPath]]:
    """Return the local contexts by name, and their Dockerfiles and ignore files."""
    contexts: dict[str, WatchedPath] = {}
    recipes: list[WatchedPath] = []
    for name, context in {"": build.context, **build.named_contexts}.items():
        if isinstance(context, Path):
            dockerfile = context / (build.dockerfile or "Dockerfile")
            contexts[name] = WatchedPath(str(context), tuple(directory_of(str(context), dockerfile).ignored))
            recipes += WatchedPath(str(dockerfile)), WatchedPath(str(context / ".dockerignore"))
    return contexts, recipes


def _watch_rules(service: Section, paths: ProjectPaths, contexts: Collection[WatchedPath]) -> dict[WatchedPath, str]:
    """Return the action of each rule in `develop.watch`. A rule for a build context ignores what the build does."""
    rules = {}
    for rule in service.section("develop").items("watch"):
        if not isinstance(rule, Table) or not text_at(rule, "path"):
            raise failure(rule.location, f"{service.name('develop')}.watch: a rule needs a path")
        path = paths.absolute(text_at(rule, "path"))
        ignored = next((context.ignored for context in contexts if Path(context.path) == Path(path)), ())
        watched = WatchedPath(path, (*ignored, *_patterns(rule, "ignore")), _patterns(rule, "include"))
        rules[watched] = text_at(rule, "action")
    return rules


def _patterns(rule: Table, key: str) -> tuple[str, ...]:
    return tuple(item.text for node in nodes_at(rule, key) for item in scalars_in(node) if not item.is_null)


def read_stamps(watched: Iterable[WatchedPath]) -> Stamps:
    """Directories are left out: their times change with every temporary file."""
    stamps: Stamps = {}
    for item in watched:
        for path in _files(item):
            try:
                info = os.stat(path)
            except OSError:
                continue  # a file that is missing has no stamp, so its return is a change
            if stat.S_ISREG(info.st_mode):
                stamps[path] = (info.st_mtime_ns, info.st_size, info.st_ino, info.st_mode)
    return stamps


def _files(item: WatchedPath) -> Iterator[str]:
    yield item.path
    ignored = (*item.ignored, *(f"**/{name}" for name in _TEMPORARY))
    for path in walk(partial(_children, item.path), without=ignored, only=item.only):
        yield os.path.join(item.path, path)


def _children(top: str, directory: str) -> Sequence[tuple[str, bool]]:
    try:
        with os.scandir(os.path.join(top, directory)) as entries:
            return [(entry.name, entry.is_dir(follow_symlinks=False)) for entry in entries]
    except OSError:
        return ()  # it is no directory, has just been removed, or is unreadable; `up` reports what matters


def changed_paths(old: Stamps, new: Stamps) -> set[str]:
    return {path for path, _ in old.items() ^ new.items()}


def has_near_end(path: str, text: str) -> bool:
    try:
        with open(path, "rb") as file:
            file.seek(max(0, file.seek(0, os.SEEK_END) - _END_BYTES))
            return text.encode() in file.read(_END_BYTES)
    except OSError:
        return False  # it was removed, which is a change like any other
