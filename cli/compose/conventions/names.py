"""Choose a project's name as Compose does."""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from pyswarm.cli.compose.document import Table
from pyswarm.cli.compose.interpolation import Interpolation
from pyswarm.cli.compose.reader import Section
from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX
from pyswarm.proto.errors import InvalidArgument, Option, Remedy

NAME_VARIABLE: Final = "COMPOSE_PROJECT_NAME"


def project_names(
    flag: str, documents: Iterable[Table], environment: Mapping[str, str], directory_name: str
) -> tuple[str, str]:
    """Return the project's name, and the one that it has without `flag`, the value of `--name`.

    The variable comes before the files' last `name`, and that before the directory. Raises InvalidArgument,
    InvalidStackFile.
    """
    variable = environment.get(NAME_VARIABLE, "")
    if flag or variable:
        _check_explicit(flag or variable, "--name" if flag else NAME_VARIABLE)
    default = (
        normalized_name(variable)
        or normalized_name(_name_in(documents, environment))
        or normalized_name(directory_name)
    )
    name = flag or default
    if not name or len(name) > NAME_CHARACTERS_MAX:
        problem = f"has more than {NAME_CHARACTERS_MAX} characters" if name else "has no ASCII letter or digit"
        raise InvalidArgument(
            f'the project name "{name or directory_name}" {problem}',
            remedy=Remedy("Choose another with ", Option("--name"), ", or with `name:` in the Compose file."),
        )
    return name, default or name


def _check_explicit(name: str, source: str) -> None:
    if name != normalized_name(name):
        raise InvalidArgument(
            f'invalid project name "{name}" in {source}',
            remedy="Use lowercase letters, digits, dashes and underscores, with a letter or digit at both ends.",
        )


def _name_in(documents: Iterable[Table], environment: Mapping[str, str]) -> str:
    tops = [top for document in documents if (top := Section(document, "")).text("name")]
    if not tops:
        return ""
    interpolation = Interpolation(environment, is_exact=True)
    name = interpolation.text(tops[-1].text("name"), tops[-1].table.entries["name"].location)
    interpolation.check_required()
    return name


def normalized_name(name: str) -> str:
    """Compose allows `-` and `_` at the end too, but a stack's name does not."""
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).strip("_-")
