"""Run `up` and `down` for a program: the project may be a dict, and each question becomes an error."""

import json
import os
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from pyswarm.cli.api.arguments import FilePath, naming_arguments, require_paths, require_strings
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.loader.limits import DEPTH_MAX, VALUES_MAX
from pyswarm.cli.library.progress import NO_PROGRESS
from pyswarm.cli.library.projects.discovery import STDIN, compose_file_above
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.selection import is_switched_on
from pyswarm.cli.library.projects.summary import Summary
from pyswarm.cli.library.up.attempt import Questions, attempt_up, describe_uploads
from pyswarm.cli.library.up.down import DownResult, Removal, plan_down, take_down
from pyswarm.cli.library.up.plan import UpOptions
from pyswarm.cli.library.up.progress import NO_UP_PROGRESS
from pyswarm.cli.library.up.result import UpResult
from pyswarm.cli.library.up.written_files import describe_loss
from pyswarm.cli.settings import Settings
from pyswarm.common.rules.releases import describe_overwriting
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument

ProjectSource = FilePath | Mapping[str, Any]
"""A project's folder, its Compose file, or the content of one."""


@naming_arguments()
def load(
    source: ProjectSource,
    more_files: Sequence[FilePath] = (),
    *,
    name: str,
    services: Sequence[str],
    profiles: Sequence[str],
    env_files: Sequence[FilePath],
) -> Project:
    """Raises InvalidArgument, InvalidStackFile."""
    require_strings(services, 'services=["web"]')
    require_strings(profiles, 'profiles=["debug"]')
    env_paths = require_paths(env_files, 'env_files=["prod.env"]')
    more_paths = [os.fspath(path) for path in more_files]
    options = ProjectOptions(name=name, services=tuple(services), profiles=tuple(profiles), env_files=env_paths)

    if isinstance(source, Mapping):
        # The default would be the current folder's name, and so replace the stack of that folder's own project.
        if not (name or source.get("name")):
            raise InvalidArgument("a project that is a dict needs a name", remedy='Add one, as in name="shop".')
        _check_size(source)
        text = json.dumps(source, indent=1, ensure_ascii=False, default=_json_value)
        return load_project(replace(options, files=(STDIN, *more_paths), stdin_text=text))

    path = os.fspath(source)
    if not os.path.exists(path):
        raise InvalidArgument(f'no such file or folder: "{path}"', remedy="Give a project's folder or Compose file.")
    if not os.path.isdir(path):
        return load_project(replace(options, files=(path, *more_paths)))
    if more_paths:
        raise InvalidArgument(
            f'"{path}" is a folder, and cannot be merged with files', remedy="Name its Compose file, then the others."
        )
    if os.path.normpath(path) == os.curdir:
        return load_project(options)  # as the command does, in a subfolder too

    # The parent's services would be deployed under this folder's name, and so could replace another stack's.
    if file := compose_file_above(path):
        raise InvalidArgument(f'the folder "{path}" has no Compose file', remedy=f'Add one, or did you mean "{file}"?')
    return load_project(replace(options, directory=path))


def _check_size(project: Mapping[str, Any]) -> None:
    """Apply the limits of a file before the text exists: lists that share their items can expand to any size."""
    counts: dict[int, tuple[object, int]] = {}  # holds each value, so that no other gets its id

    def count(value: object, depth: int) -> int:
        if not isinstance(value, Mapping | list | tuple):
            return 1
        if depth > DEPTH_MAX:
            raise InvalidArgument(f"the project is nested deeper than {DEPTH_MAX} levels", remedy="Flatten it.")
        if id(value) not in counts:
            items = value.values() if isinstance(value, Mapping) else value
            counts[id(value)] = value, 1 + sum(count(item, depth + 1) for item in items)
        return counts[id(value)][1]

    if count(project, 1) > VALUES_MAX:
        raise InvalidArgument(f"the project has more than {VALUES_MAX:,} values", remedy="Split it into several.")


def _json_value(value: object) -> object:
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    raise TypeError(f"a project cannot contain {type(value).__name__}: use dicts, lists, strings, numbers and paths")


def removes_orphans(project: Project, choice: bool | None) -> bool:
    return is_switched_on(project, "COMPOSE_REMOVE_ORPHANS") if choice is None else choice


async def up_without_questions(settings: Settings, project: Project, options: UpOptions) -> UpResult:
    """Raises the error with which the command would exit."""
    previous: Summary | None = None
    while True:
        with naming_arguments():
            result = await attempt_up(settings, project, options, NO_UP_PROGRESS, previous=previous)
        if isinstance(result, UpResult):
            break
        _refuse_questions(result)
        previous = result.summary  # without a question, the plan was outdated and is made again

    if result.error is not None:
        with naming_arguments():
            raise result.error
    return result


async def down_without_questions(client: ControlClient, removal: Removal) -> DownResult:
    with naming_arguments():
        plan = await plan_down(client, removal)
    if plan.losses:
        remedy = "Nothing was changed. Pass discard_writes=True to accept that."
        raise FailedPrecondition(describe_loss(plan.losses), remedy=remedy)
    return await take_down(client, plan, NO_PROGRESS)


def _refuse_questions(questions: Questions) -> None:
    if questions.moves:
        risk = "\n".join(questions.moves)
        remedy = "Pass upload_data=False to start with empty volumes, or run `pyswarm up` to see the choices."
    elif questions.hand_changes:
        risk = describe_overwriting(questions.hand_changes)
        remedy = "Make the same changes in the project, or pass overwrite_hand_changes=True."
    elif questions.uploads:
        risk = describe_uploads(questions.uploads)
        remedy = "Pass upload_data=False to start with empty volumes, or upload_data=True to copy the data."
    elif questions.conflicts:
        names = ", ".join(conflict.name for conflict in questions.conflicts)
        risk = f"both you and a program in the cluster have changed {names}"
        remedy = "Pass prefer_local=True to deploy your version, or prefer_local=False to keep the program's."
    elif questions.writes:
        risk = describe_loss(questions.writes)
        remedy = "Pass discard_writes=True to accept that."
    else:
        return
    raise FailedPrecondition(risk, remedy=f"Nothing was deployed. {remedy}")
