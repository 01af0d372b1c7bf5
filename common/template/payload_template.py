"""Render templated secrets and configs for a task: `{{.Task.Slot}}`, `{{env "NAME"}}`, `{{secret "key"}}` (pure).

The language is Go's, as with Swarm's template driver `golang` (SwarmKit template/context.go). A template can use the
fields of placeholders.py, and functions that return the task's environment variables, secrets and configs.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from pyswarm.common.template.engine import compile_template
from pyswarm.common.template.expression import NoSuchField
from pyswarm.common.template.placeholders import PLACEHOLDERS, nested_fields
from pyswarm.proto.errors import InvalidArgument, Problem

TEMPLATE_DRIVER: Final = "golang"
"""The only template driver, as in Swarm."""

_REMEDY = f'Use {", ".join(PLACEHOLDERS)}, and env "NAME", secret "TARGET", config "TARGET".'

Lookup = Callable[[str], str]


def render_payload(content: bytes, values: Mapping[str, str], *, env: Lookup, secret: Lookup, config: Lookup) -> bytes:
    """Return the file's content for a task. `values` covers all `PLACEHOLDERS`. Raises InvalidArgument."""
    template = _template(content, env=env, secret=secret, config=config)
    try:
        return template(nested_fields(values)).encode()
    except NoSuchField:
        raise
    except InvalidArgument:
        # The original error message could contain a secret's content.
        raise InvalidArgument(
            "template: failed to render it for this task; the cause is hidden, as it may reveal a secret",
            remedy=_REMEDY,
        ) from None


def template_problems(content: bytes) -> Iterator[Problem]:
    """Yield the errors of a template that do not depend on the task."""
    try:
        template = _template(content, env=str, secret=str, config=str)
    except InvalidArgument as error:
        yield Problem(error.message, _REMEDY)
        return
    try:
        template(nested_fields({name: name for name in PLACEHOLDERS}))
    except NoSuchField as error:
        yield Problem(error.message, _REMEDY)
    except InvalidArgument:
        return  # It may work with a task's real values.


def _template(content: bytes, **functions: Lookup) -> Callable[[Any], str]:
    try:
        text = content.decode()
    except UnicodeDecodeError:
        raise InvalidArgument("template: it is not UTF-8 text", remedy="Leave out the template driver.") from None
    return compile_template(text, **functions)
