"""A Go template engine, as used by Docker's `--format` (pure).

    {{.Name}}  {{json .}}  {{index .Spec.Labels "zone"}}  {{.Names | upper}}  {{printf "%s %d" .Name .Pid}}
    {{if eq .Role "manager"}}…{{else if .Up}}…{{else}}…{{end}}  {{range $key, $value := .Spec.Labels}}…{{end}}
    {{with .Status}}{{.Addr}}{{end}}  {{$name := .Name}}{{$name}}  {{- .Name -}}

This module compiles each part of a template into a function that returns its text; expression.py compiles the
expressions. Nested templates (`define`, `block`) are rejected. Unlike in Go, lists and mappings print as JSON.
"""

import re
from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from pyswarm.common.template.actions import actions_in
from pyswarm.common.template.expression import (
    Expression,
    Scope,
    WorkBudget,
    check_depth,
    expression,
    lenient,
    template_error,
)
from pyswarm.common.template.functions import text_of

_PATH = re.compile(r"(?:\.\w++)+")
_ASSIGNMENT = re.compile(r"(\$\w+(?:\s*,\s*\$\w+)?)\s*(:?=)\s*(.*)", re.DOTALL)
ACTIONS_MAX: Final = 5_000
"""Validating a template blocks the caller, so its size is limited."""

_BLOCKS = ("if", "with", "range")

Part = Callable[[Scope], str]
_Branch = Callable[[Scope], str | None]
_Tokens = Iterator[tuple[str, str]]


def render(template: str, value: Any) -> str:
    """Render the template for `value`. Raises InvalidArgument."""
    return compile_template(template)(value)


def compile_template(template: str, **functions: Callable[..., Any]) -> Callable[[Any], str]:
    """Compile a template to render many values. Raises InvalidArgument if it is invalid for any input.

    The keyword arguments implement whichever of `CALLER_FUNCTIONS` (functions.py) the caller supports.
    """
    parts, _ = _parts(_tokens(template), ends=(), depth=0)
    return lambda value: parts(Scope(value, ChainMap({"$": value, **functions}), WorkBudget()))


def unescape(template: str) -> str:
    """Return the template with `\\t` and `\\n`, as typed in a shell, converted to tab and newline."""
    return template.replace("\\t", "\t").replace("\\n", "\n")


def heading(template: str, title: Callable[[str], str]) -> str:
    """Return the header row for a table template: its text with column titles in place of the fields."""

    parts: list[str] = []
    position = 0
    for action in actions_in(template):
        parts.append(template[position : action.start])
        if _split(action.inner)[0] not in _BLOCKS:
            parts.append(" ".join(title(path.rpartition(".")[2]) for path in _PATH.findall(action.inner)))
        position = action.end
    return "".join((*parts, template[position:]))


def _tokens(template: str) -> _Tokens:
    """Yield ("text", …) and ("action", …), without comments and the white space that a `-` trims."""
    position, trims = 0, False
    for count, action in enumerate(actions_in(template)):
        if count == ACTIONS_MAX:
            raise template_error(f"it has more than {ACTIONS_MAX:,} actions")
        text = template[position : action.start]
        yield "text", _plain(text.rstrip() if action.trims_before else text, trims=trims)
        if not action.inner.startswith("/*"):
            yield "action", action.inner
        position, trims = action.end, action.trims_after
    yield "text", _plain(template[position:], trims=trims)


def _plain(text: str, *, trims: bool) -> str:
    if "{{" in text:
        raise template_error(f"{text[:40]!r} has an action that is not closed")
    return text.lstrip() if trims else text


def _parts(tokens: _Tokens, *, ends: Sequence[str], depth: int) -> tuple[Part, str]:
    """Compile up to an action that starts with a word in `ends`, or to the end. Return the result and that action."""
    check_depth(depth)
    parts: list[Part] = []
    for kind, text in tokens:
        word, rest = _split(text)
        if kind == "text":
            parts.append(_constant(text))
        elif word in ends:
            return _joined(parts), text
        elif word in _BLOCKS:
            parts.append(_block(word, rest, tokens, depth + 1))
        else:
            parts.append(_output(text))
    if ends:
        raise template_error("a block is not closed with {{end}}")
    return _joined(parts), ""


def _split(action: str) -> tuple[str, str]:
    word, *rest = action.split(maxsplit=1) or [""]
    return word, "".join(rest)


def _constant(text: str) -> Part:
    def write(scope: Scope) -> str:
        scope.budget.spend(text)
        return text

    return write


def _joined(parts: Sequence[Part]) -> Part:
    return lambda scope: "".join(part(scope) for part in parts)


def _output(action: str) -> Part:
    """`{{.Name}}` prints the value; `{{$x := .Name}}` and `{{$x = .Name}}` assign it instead."""
    assignment = _ASSIGNMENT.fullmatch(action)
    if assignment is None:
        value = expression(action)

        def write(scope: Scope) -> str:
            text = text_of(value(scope))
            scope.budget.spend(text)
            return text

        return write
    name, operator, rest = assignment.groups()
    value = expression(rest)

    def assign(scope: Scope) -> str:
        maps = scope.variables.maps
        # An assignment changes the variable where it was declared, also outside a loop.
        declaring_scope = maps[0] if operator == ":=" else next((names for names in maps if name in names), None)
        if declaring_scope is None:
            raise template_error(f"undefined variable {name}")
        declaring_scope[name] = value(scope)
        return ""

    return assign


def _block(word: str, head: str, tokens: _Tokens, depth: int) -> Part:
    """Parse a block and its `{{else if …}}` branches, up to its `{{end}}`."""
    branches: list[_Branch] = []
    while True:
        branch, end = _branch(word, head, tokens, depth)
        branches.append(branch)
        word, rest = _split(end)
        if word == "end":
            return _first_of(branches, _constant(""))
        if not rest:
            return _first_of(branches, _parts(tokens, ends=("end",), depth=depth)[0])
        word, head = _split(rest)
        if word not in _BLOCKS:
            raise template_error(f"unexpected {{{{else {rest}}}}}")


def _first_of(branches: Sequence[_Branch], otherwise: Part) -> Part:
    def choose(scope: Scope) -> str:
        for branch in branches:
            if (text := branch(scope)) is not None:
                return text
        return otherwise(scope)

    return choose


def _branch(word: str, head: str, tokens: _Tokens, depth: int) -> tuple[_Branch, str]:
    """Return the branch's function, which yields None if its condition is false, and the action that ends it."""
    assignment = _ASSIGNMENT.fullmatch(head)
    names = [name.strip() for name in assignment[1].split(",")] if assignment else []
    subject = lenient(expression(assignment[3] if assignment else head))
    body, end = _parts(tokens, ends=("else", "end"), depth=depth)
    if word == "range":
        return _loop(subject, names, body), end

    def evaluate(scope: Scope) -> str | None:
        value = subject(scope)
        return body(scope.inner(value if word == "with" else scope.dot, dict.fromkeys(names, value))) if value else None

    return evaluate, end


def _loop(subject: Expression, names: Sequence[str], body: Part) -> _Branch:
    def repeat(scope: Scope) -> str | None:
        collection = subject(scope)
        if not collection:
            return None
        if isinstance(collection, str) or not isinstance(collection, Mapping | Sequence):
            raise template_error(f"range cannot iterate over {text_of(collection)}")
        items = sorted(collection.items()) if isinstance(collection, Mapping) else enumerate(collection)
        texts = []
        for key, item in items:
            scope.budget.spend()
            # One variable receives the element; with two, the first receives its key or index.
            values = (key, item) if len(names) > 1 else (item,)
            texts.append(body(scope.inner(item, dict(zip(names, values, strict=False)))))
        return "".join(texts)

    return repeat
