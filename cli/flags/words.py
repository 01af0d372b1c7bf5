"""Split a flag's value into words, as a shell would (pure)."""

from pyswarm.cli.flags.shell_words import split_words
from pyswarm.proto.errors import InvalidArgument


def words_of(flag: str, text: str) -> tuple[str, ...]:
    """Return the words of `text`. Raises InvalidArgument naming the flag."""
    try:
        return split_words(text)
    except ValueError as error:
        raise InvalidArgument(f"{flag} {text!r}: {error}", remedy="Add the closing quote.") from error
