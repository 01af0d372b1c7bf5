"""The version of this build. A test holds it equal to the package's: looking that up costs each daemon a megabyte."""

from typing import Final

VERSION: Final = "0.1.0"
