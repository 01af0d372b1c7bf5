"""Measure algorithmic complexity: the growth exponent of every decider and parser across three input sizes.

It counts steps, not seconds (tests/lib/complexity/growth.py), so machine load does not matter. 1 is linear and 2
quadratic. The limit is 1.11: thirteen times the steps for ten times the work.

    python tests/bench/growth.py                     # all, and one line of JSON at the end
    python tests/bench/growth.py --only schedule     # those whose name contains it
    python tests/bench/growth.py --largest 150000    # the largest supported number of tasks: takes half an hour
"""

import argparse
import json
import sys
from collections.abc import Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.complexity.growth import TooManySteps, growth
from lib.complexity.parser_shapes import PARSERS, growth_of
from lib.shapes import ALL

STEPS_OF_AN_OBJECT_MAX = 5_000
"""As in the tests. A decision that takes more steps is aborted and counts as quadratic."""


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--largest", type=int, default=15_000, help="objects in the largest cluster")
    options.add_argument("--only", default="", help="part of a name")
    chosen = options.parse_args()
    found: dict[str, float] = {}
    for name, exponent in _exponents(chosen.largest, chosen.only):
        found[name] = exponent
        print(f"{exponent:5.2f}  {name}", flush=True)
    if not found:
        raise SystemExit(f"no decider or parser is called {chosen.only!r}")
    largest = max(found, key=found.__getitem__)
    print(json.dumps({"largest_exponent": round(found[largest], 3), "of": largest, "measured": len(found)}))


def _exponents(largest: int, only: str) -> Iterator[tuple[str, float]]:
    sizes = (largest // 10, round(largest / 10**0.5), largest)
    for shape in ALL:
        if only in str(shape):
            try:
                yield str(shape), growth(shape.of_size, sizes, most=largest * STEPS_OF_AN_OBJECT_MAX)
            except TooManySteps:
                yield str(shape), 2.0
    for parser in PARSERS:
        if only in parser:
            for what, exponent in growth_of(parser).items():
                yield f"{parser}: {what}", exponent


if __name__ == "__main__":
    main()
