"""Shapes for what `service exec`, `cp` and `port-forward` parse."""

from contextlib import suppress
from functools import partial

from lib.shapes.parts import Work, shape

from pyswarm.cli.commands.tasks.port_forward import parse_port_mapping
from pyswarm.cli.library.containers.unpack import entry_parts
from pyswarm.proto.errors import InvalidArgument


@shape(entry_parts, "a path with many empty components")
def _(size: int) -> Work:
    return partial(entry_parts, "conf" + "/./" * size + "a", "conf", is_windows=True)


@shape(parse_port_mapping, "many digits")
def _(size: int) -> Work:
    def parse() -> None:
        with suppress(InvalidArgument):
            parse_port_mapping("1" * size)

    return parse
