"""Values that are partly unknown until a task starts, and how a stack file writes them.

A value is a sequence of literal text, placeholders and secrets. `environment.py` resolves the references between
values, so that a node expands only those that involve a secret or a placeholder.
"""

from collections.abc import Callable
from dataclasses import dataclass

from pyswarm.common.specs.variable_expansion import Reference, escape_references
from pyswarm.common.template.placeholders import escape_placeholders


@dataclass(frozen=True)
class Placeholder:
    """Text with placeholders, such as `db-{{.Task.Ordinal}}`, that needs no further escaping."""

    template: str


@dataclass(frozen=True)
class SecretValue:
    """The content of a top-level secret of the stack file."""

    source: str


Parts = tuple[str | Placeholder | SecretValue, ...]


def joined(parts: Parts) -> Parts:
    """Return `parts` with adjacent literals joined, and without empty ones."""
    result: list[str | Placeholder | SecretValue] = []
    literals: list[str] = []
    for part in parts:
        if isinstance(part, str):
            literals.append(part)
        else:
            result += "".join(literals), part
            literals.clear()
    return tuple(part for part in (*result, "".join(literals)) if part)


def literal_text(parts: Parts) -> str | None:
    """Return the value if it is known before a task starts, else None."""
    return "".join(map(str, parts)) if all(isinstance(part, str) for part in parts) else None


def template_text(parts: Parts, variable_of: Callable[[SecretValue], str] | None = None) -> str:
    """Return the text for a key in which nodes fill in placeholders.

    `variable_of` returns the variable that holds a secret. It must be given if and only if nodes also expand `$(VAR)`.
    """
    texts: list[str] = []
    for part in joined(parts):
        if isinstance(part, str):
            texts.append(escape_placeholders(part if variable_of is None else escape_references(part)))
        elif isinstance(part, Placeholder):
            if texts and texts[-1].endswith("{"):  # it would join the placeholder's braces
                texts[-1] = texts[-1][:-1] + '{{"{"}}'
            texts.append(part.template)
        else:
            assert variable_of is not None, "only variables can contain secrets"
            texts.append(str(Reference(variable_of(part))))
    return "".join(texts)
