"""Compile the expression in a template action: fields, constants, variables, functions, pipes, parentheses (pure).

An expression becomes a function of its scope.
"""

import json
import re
from collections import ChainMap, deque
from collections.abc import Callable, Mapping, Sequence, Sized
from typing import Any, Final, NamedTuple

from pyswarm.common.template.functions import CALLER_FUNCTIONS, FUNCTIONS, LENIENT_FUNCTIONS, label_of
from pyswarm.proto.errors import InvalidArgument

_TOKEN = re.compile(
    r"""\s*("[^"\\]*+(?:\\.[^"\\]*+)*"|`[^`]*`|-?\d+(?:\.\d+)?(?![\w.])|\||\(|(?:\$\w*|\))?(?:\.\w++)+|\$\w*|\)|\.|\w+)"""
)
_REMEDY = 'Use {{.Field}}, {{json .}}, {{index .Field "key"}}, {{if .Field}}…{{end}}, or --format json.'
_CONSTANTS = {"true": True, "false": False, "nil": None}
_DIGITS_MAX = 20
_USER_KEYED = frozenset({"Labels", "Options", "Sysctls", "Attributes"})
"""Mappings with user-defined keys, in which a missing key is not an error."""


DEPTH_MAX: Final = 50
"""The nesting limit for blocks, parentheses and pipes: each level takes a few frames of Python's stack."""

WORK_MAX: Final = 32 * 1024**2
"""The characters that one rendering may process, about half a second of work. Calls, loop iterations and list entries
cost extra. Without this limit, a short template could produce enough text to exhaust memory.
"""
_CALL_WORK = 300
_ENTRY_WORK = 20


class WorkBudget:
    """The remaining work budget of one rendering."""

    def __init__(self) -> None:
        self._remaining = WORK_MAX

    def spend(self, *values: Any) -> None:
        self._remaining -= _CALL_WORK
        for value in values:
            if isinstance(value, Sized):
                self._remaining -= len(value) * (1 if isinstance(value, str) else _ENTRY_WORK)
        if self._remaining < 0:
            raise template_error("evaluation takes too many steps")


class Scope(NamedTuple):
    """The value of `.`, and the variables (with `$`) and caller-supplied functions by name, innermost first."""

    dot: Any
    variables: ChainMap[str, Any]
    budget: WorkBudget

    def inner(self, dot: Any, variables: dict[str, Any]) -> "Scope":
        return self._replace(dot=dot, variables=self.variables.new_child(variables))


Expression = Callable[[Scope], Any]


class NoSuchField(InvalidArgument):
    """The value has no such field. Empty fields are omitted, so a condition may test for one."""


def template_error(message: str) -> InvalidArgument:
    return InvalidArgument(f"template: {message}", remedy=_REMEDY)


def expression(text: str) -> Expression:
    """Return the expression in `text`. Raises InvalidArgument."""
    tokens: deque[str] = deque()
    position, end = 0, len(text.rstrip())
    while position < end:
        token = _TOKEN.match(text, position)
        if token is None:
            raise template_error(f"failed to parse {text!r}")
        tokens.append(token[1])
        position = token.end()
    compiled = _pipeline(tokens, 0)
    if tokens:
        raise template_error(f"{text!r} has an unmatched parenthesis")
    return compiled


def lenient(inner: Expression) -> Expression:
    """Return an expression that yields None instead of failing if a field is missing."""

    def evaluate(scope: Scope) -> Any:
        try:
            return inner(scope)
        except NoSuchField:
            return None

    return evaluate


def check_depth(depth: int) -> None:
    if depth > DEPTH_MAX:
        raise template_error(f"more than {DEPTH_MAX} nested blocks, parentheses or pipes")


def _pipeline(tokens: deque[str], depth: int) -> Expression:
    """Parse `a | f | g b`: each command gets the previous result as its last argument."""
    compiled = _command(tokens, (), depth)
    while tokens and tokens[0] == "|":
        tokens.popleft()
        depth += 1
        compiled = _command(tokens, (compiled,), depth)
    return compiled


def _command(tokens: deque[str], piped: Sequence[Expression], depth: int) -> Expression:
    check_depth(depth)
    if not tokens:
        raise template_error("an action is empty")
    name = tokens.popleft() if tokens[0] in (*FUNCTIONS, *CALLER_FUNCTIONS, ".Label") else ""
    operands: list[Expression] = []
    while tokens and tokens[0] != "|" and not tokens[0].startswith(")"):
        operands.append(_operand(tokens, depth))
    operands += piped
    if name == ".Label":
        return _applied(label_of, [_path(".Labels"), *operands], name)
    if name in CALLER_FUNCTIONS:
        return _caller_function(name, operands)
    if name:
        return _applied(
            FUNCTIONS[name], [lenient(o) for o in operands] if name in LENIENT_FUNCTIONS else operands, name
        )
    if len(operands) != 1:
        raise template_error("only a function takes arguments")
    return operands[0]


def _caller_function(name: str, operands: Sequence[Expression]) -> Expression:
    def apply(scope: Scope) -> Any:
        if name not in scope.variables:
            raise template_error(f"undefined function {name}")
        return _applied(scope.variables[name], operands, name)(scope)

    return apply


def _applied(function: Callable[..., Any], operands: Sequence[Expression], name: str) -> Expression:
    def apply(scope: Scope) -> Any:
        values = [operand(scope) for operand in operands]
        scope.budget.spend(*values)
        try:
            result = function(*values)
        except (TypeError, ValueError, LookupError, AttributeError, ArithmeticError) as error:
            raise template_error(f"invalid arguments for {name}: {values}") from error
        scope.budget.spend(result)
        return result

    return apply


def _operand(tokens: deque[str], depth: int) -> Expression:
    token = tokens.popleft()
    if token == "(":
        inner = _pipeline(tokens, depth + 1)
        if not tokens:
            raise template_error("a parenthesis is not closed")
        path = tokens.popleft().removeprefix(")")
        return lambda scope: _field(path, inner(scope))
    if token.startswith("`"):
        return _constant(token[1:-1])
    if token[0] == '"':
        try:
            return _constant(json.loads(token, strict=False))
        except ValueError as error:
            raise template_error(f"invalid string {token}") from error
    if token[0] in ".$":
        return _path(token)
    if token in _CONSTANTS:
        return _constant(_CONSTANTS[token])
    if token[0] in "-0123456789":
        return _constant(_number(token))
    raise template_error(f"undefined function {token}")


def _number(token: str) -> float:
    if len(token) > _DIGITS_MAX:
        raise template_error(f"{token} is too long for a number")
    return float(token) if "." in token else int(token)


def _constant(value: Any) -> Expression:
    return lambda _: value


def _path(token: str) -> Expression:
    """Compile a field access: `.A.B` on the current value, or `$x.A` on a variable."""
    variable, _, rest = token.partition(".")
    path = f".{rest}"
    if not variable:
        return lambda scope: _field(path, scope.dot)

    def find(scope: Scope) -> Any:
        if variable not in scope.variables:
            raise template_error(f"undefined variable {variable}")
        return _field(path, scope.variables[variable])

    return find


def _field(path: str, value: Any) -> Any:
    parent = ""
    for name in filter(None, path.split(".")):
        if parent in _USER_KEYED and isinstance(value, Mapping):
            value = value.get(name)
        elif isinstance(value, Mapping) and name in value:
            value = value[name]
        else:
            remedy = f"Available fields: {', '.join(map(str, value))}." if isinstance(value, Mapping) else _REMEDY
            raise NoSuchField(f"template: no such field {path}", remedy=remedy)
        parent = name
    return value
