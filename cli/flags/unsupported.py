"""Docker options that pyswarm does not support. Using one is an error that suggests an alternative.

Silently ignoring such an option would create a service that differs from what the user asked for.
"""

from typing import Any

import click

from pyswarm.cli.command_classes import Decorator


def unsupported_option(*names: str, remedy: str, is_flag: bool = False) -> Decorator:
    """A hidden Docker option that fails with `remedy` when it is used."""

    def reject(context: click.Context, _: click.Parameter, value: Any) -> None:
        if value:
            raise click.NoSuchOption(names[0], f"{names[0]} is not supported. {remedy}", ctx=context)

    kind: dict[str, Any] = {"is_flag": True} if is_flag else {"multiple": True}
    return click.option(*names, hidden=True, expose_value=False, callback=reject, **kind)
