"""The path of the container init (`init: true`), which is built from `_init.c` if a compiler was available."""

from pathlib import Path

INIT_PROGRAM = Path(__file__).with_name("pyswarm-init")
