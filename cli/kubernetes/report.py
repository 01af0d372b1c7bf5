"""Collect the errors and warnings of one translation, so that the user sees them together."""

from dataclasses import dataclass

from pyswarm.cli.compose.document import ERRORS_MAX, FilePosition, failure, raise_together
from pyswarm.proto.errors import InvalidStackFile

_NAMED_OBJECTS_MAX = 3


@dataclass(frozen=True)
class _Warning:
    location: FilePosition
    subject: str
    text: str


class Report:
    """The errors and warnings found so far. `subject` names an object, such as `Deployment/web`.

    With `is_predicate`, the message follows the subject without a colon: `Ingress/web is not routed`.
    """

    def __init__(self) -> None:
        self._errors: dict[tuple[str, int, int, str], InvalidStackFile] = {}
        self._warnings: dict[str, list[_Warning]] = {}
        self._option_warnings: list[str] = []

    def error(
        self, location: FilePosition, subject: str, message: str, remedy: str, *, is_predicate: bool = False
    ) -> None:
        text = _text(subject, message, is_predicate)
        self._errors[location.file, location.line, location.column, text] = failure(location, text, remedy)

    def warn(
        self, location: FilePosition, subject: str, message: str, *, topic: str = "", is_predicate: bool = False
    ) -> None:
        """Record a warning. Those with the same `topic`, or else the same message, are printed as one."""
        warning = _Warning(location, subject, _text(subject, message, is_predicate))
        self._warnings.setdefault(topic or message, []).append(warning)

    def warn_of_option(self, message: str) -> None:
        self._option_warnings.append(message)

    def raise_errors(self) -> None:
        """Raise InvalidStackFile with the errors in the order of their lines, if there are any."""
        errors = [self._errors[key] for key in sorted(self._errors)]
        if len(errors) > ERRORS_MAX:
            errors[ERRORS_MAX - 1 :] = [InvalidStackFile(f"and {len(errors) - ERRORS_MAX + 1} more errors")]
        raise_together(errors)

    def warnings(self) -> tuple[str, ...]:
        """Return a line for each topic: its first occurrence, and the other objects that it concerns."""
        groups = [sorted(group, key=_position) for group in self._warnings.values()]
        groups.sort(key=lambda group: _position(group[0]))
        return (*self._option_warnings, *map(_format_group, groups))


def _text(subject: str, message: str, is_predicate: bool) -> str:
    return f"{subject}{'' if is_predicate else ':'} {message}" if subject else message


def _position(warning: _Warning) -> tuple[str, int, int]:
    return warning.location.file, warning.location.line, warning.location.column


def _format_group(group: list[_Warning]) -> str:
    first = group[0]
    line = f"{first.location}: {first.text}"
    others = list(dict.fromkeys(warning.subject for warning in group if warning.subject != first.subject))
    if not others:
        return line
    more = f" and {len(others) - _NAMED_OBJECTS_MAX} more" if len(others) > _NAMED_OBJECTS_MAX else ""
    return f"{line} (also in {', '.join(others[:_NAMED_OBJECTS_MAX])}{more})"
