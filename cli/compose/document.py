"""The tree of a YAML or JSON document, in which every node knows its file, line and column. `loader` builds it.

Nothing is turned into a number, date or boolean here, since only a key's parser knows the expected type (`22:22`
is a port, not 1342). A tree has no cycles, so its nodes are hidden from the garbage collector, which would otherwise
walk a large one again and again while it is built.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import islice

from msgspec import Struct

from pyswarm.proto.errors import InvalidArgument, InvalidStackFile, Remedy

EXPANDED_CHARACTERS_MAX = 16 * 1024**2
"""How much a file may grow by expanding aliases. The same limit applies separately to variables."""

ERRORS_MAX = 30
"""The maximum number of errors reported at once. Checking stops after that many."""

_NULLS = frozenset({"", "~", "null", "Null", "NULL"})


class FilePosition(Struct, frozen=True, gc=False):
    """A position in a file; lines and columns count from 1."""

    file: str
    line: int
    column: int

    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}"


class Scalar(Struct, frozen=True, gc=False):
    """`is_plain` is False for a quoted value, which is always a string.

    `gaps` are the offsets in the text where an unset variable expanded to nothing.
    """

    text: str
    location: FilePosition
    is_plain: bool = True
    gaps: tuple[int, ...] = ()

    @property
    def is_null(self) -> bool:
        return self.is_plain and self.text in _NULLS


class Sequence(Struct, frozen=True, gc=False):
    items: tuple["Node", ...]
    location: FilePosition


class Table(Struct, frozen=True, gc=False):
    """A YAML mapping; `keys` has the position of each key."""

    entries: Mapping[str, "Node"]
    keys: Mapping[str, FilePosition]
    location: FilePosition


Node = Scalar | Sequence | Table


def failure(location: FilePosition, message: str, remedy: str = "") -> InvalidStackFile:
    return InvalidStackFile(f"{location}: {message}", remedy=remedy)


@contextmanager
def located(location: FilePosition, subject: str) -> Iterator[None]:
    """Turn the InvalidArgument of a value's parser into an InvalidStackFile with this position and subject."""
    try:
        yield
    except InvalidArgument as error:
        raise failure(location, f"{subject}: {error.message}", error.remedy) from error


def raise_together(errors: Iterable[InvalidStackFile]) -> None:
    """Raise the errors as one, a line each, so that the user need not fix them one run at a time."""
    reported = list(islice(errors, ERRORS_MAX))
    if reported:
        remedies = dict.fromkeys(error.remedy_parts for error in reported if error.remedy)
        parts = [part for remedy in remedies for part in ("\n", *remedy)]
        raise InvalidStackFile("\n".join(item.message for item in reported), remedy=Remedy(*parts[1:]))
