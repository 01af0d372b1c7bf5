"""The number of examples that a property test tries, which depends on the Hypothesis profile in `conftest.py`."""

from hypothesis import settings

FULL, QUICK = 100, 25
"""The default number of examples, and the number in `make test`. `make test-long` repeats these tests in full."""

_FEWEST = 10


def examples(count: int) -> int:
    """Return `count` scaled like the default number, for `settings(max_examples=...)`."""
    return max(count * settings().max_examples // FULL, min(count, _FEWEST))
