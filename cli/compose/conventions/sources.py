"""Access to a project's files, with limits on how much they may expand to.

`include`, `extends`, `env_file` and `volumes_from` copy parts of files, so a few small files could fill the memory.
"""

from typing import Final, Protocol

from pyswarm.cli.compose.document import FilePosition, Node, Scalar, Table, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.loader.limits import CHARACTERS_MAX, VALUES_MAX
from pyswarm.proto.errors import InvalidArgument

NESTING_MAX: Final = 32
"""The longest chain of `include`, `extends` or `volumes_from`."""

_FILE_COST: Final = 100
"""How many values a file counts as, so that the limit also ends a tree of includes whose files are nearly empty."""


class ProjectFiles(Protocol):
    """Paths are absolute, start with `~`, or are relative to the project directory."""

    def read(self, path: str) -> str:
        """Raises OSError, and InvalidArgument for a file that is too large or is not text."""

    def is_file(self, path: str) -> bool: ...

    def relative(self, path: str) -> str:
        """Return the normalised path from the project directory, with forward slashes."""

    def display_name(self, path: str) -> str: ...


class Sources:
    """The state of loading one project: its files, its warnings, and how much it has expanded."""

    def __init__(self, files: ProjectFiles, warnings: Warnings) -> None:
        self.files = files
        self.warnings = warnings
        self._values = self._characters = 0

    def read(self, path: str, key: str, location: FilePosition) -> str:
        """Return the text of the file that `key` names at `location`. Raises InvalidStackFile."""
        path = "./-" if path == "-" else path  # only the command line may name standard input
        try:
            text = self.files.read(path)
        except OSError as error:
            message = f"{key}: cannot read {self.files.display_name(path)}: {error.strerror}"
            remedy = "Correct the path, or create the file; projects often have an example to copy."
            raise failure(location, message, remedy) from error
        except InvalidArgument as error:
            raise failure(location, f"{key}: {error.message}", error.remedy) from error
        self._add(_FILE_COST + text.count("\n"), len(text), location)
        return text

    def count(self, node: Node, location: FilePosition) -> None:
        """Count a part of the tree that is added or copied at `location`. Raises InvalidStackFile at the limit."""
        values = characters = 0
        pending = [node]
        while pending:
            values += 1
            if isinstance(node := pending.pop(), Scalar):
                characters += len(node.text)
            else:
                pending += node.entries.values() if isinstance(node, Table) else node.items
        self._add(values, characters, location)

    def _add(self, values: int, characters: int, location: FilePosition) -> None:
        self._values += values
        self._characters += characters
        for total, limit, unit in (
            (self._values, VALUES_MAX, "values"),
            (self._characters, CHARACTERS_MAX, "characters"),
        ):
            if total > limit:
                remedy = "Include each file once, move what many services share into a config, or split the project."
                raise failure(location, f"the project expands to more than {limit:,} {unit}", remedy)
