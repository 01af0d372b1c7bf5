"""This build's version, written by `proto/generate.py`. Reading package metadata would cost each daemon a megabyte."""

from typing import Final

try:
    from pyswarm.proto._version import BUILT as _BUILT
except ModuleNotFoundError:  # sources that were pulled and not built
    _BUILT = "0+unknown"

VERSION: Final = _BUILT
