"""`--format` templates whose values are escaped, while the template's own newlines, tabs and colours stay (pure).

A control character in a value is replaced by a placeholder before rendering, and by its escape afterwards. Escaping
the values first would make `{{json .}}` escape them twice.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from pyswarm.common.printable import escape_line
from pyswarm.common.template.engine import compile_template, heading, unescape

_FIRST_PLACEHOLDER: Final = 0xD800
"""Lone high surrogates: no decoded text contains them."""
_TO_PLACEHOLDERS: Final = {code: _FIRST_PLACEHOLDER + code for code in range(0x20)}
_TO_ESCAPES: Final = {_FIRST_PLACEHOLDER + code: escape_line(chr(code)) for code in range(0x20)}
_WORDS: Final = re.compile(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
_WITHOUT_C0: Final = re.compile(r"[^\x00-\x1f]+")


def compile_format(format_: str, *, exact_values: bool) -> Callable[[Any], str]:
    """Compile the value of `--format`. `exact_values` turns escaping off. Raises InvalidArgument."""
    return (compile_template if exact_values else compile_escaping)(unescape(format_))


def template_headers(format_: str, headers: Mapping[str, str]) -> list[str]:
    """Return the headers of a table's template. `headers` has those that are not just the field's name in capitals."""
    return heading(unescape(format_), lambda name: headers.get(name, _WORDS.sub(" ", name).upper())).split("\t")


def compile_escaping(template: str) -> Callable[[Any], str]:
    """Return a function that renders the template for a value. Raises InvalidArgument."""
    render = compile_template(template)

    def render_escaped(value: Any) -> str:
        text = render(_with_placeholders(value)).translate(_TO_ESCAPES)
        return _WITHOUT_C0.sub(lambda match: escape_line(match[0]), text)

    return render_escaped


def _with_placeholders(value: Any) -> Any:
    if isinstance(value, str):
        return value if value.isprintable() else value.translate(_TO_PLACEHOLDERS)
    if isinstance(value, Mapping):
        return {_with_placeholders(key): _with_placeholders(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_with_placeholders(item) for item in value]
    return value
