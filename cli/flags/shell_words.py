"""Split a line into words as a shell would (pure).

The result equals that of `shlex.split`, which appends one character at a time and takes 12 s for a 1 MB word.
"""

import re
from typing import Final

from pyswarm.proto.errors import InvalidArgument

_TOKENS: Final = re.compile(
    r"""([ \t\r\n]+)          # between words
    | ([^ \t\r\n\\'"]+)       # plain
    | \\(.)                   # a backslash escapes any character
    | '([^']*)'
    | "((?:[^"\\]++|\\.)*)"   # in double quotes, it escapes only itself and a quote
    """,
    re.DOTALL | re.VERBOSE,
)
_ESCAPED_WITHIN_QUOTES: Final = re.compile(r'\\([\\"])')


def split_words(text: str) -> tuple[str, ...]:
    """Return the words of `text`. Raises ValueError for an unclosed quote or a trailing backslash."""
    words: list[str] = []
    word: list[str] = []
    end = 0
    for token in _TOKENS.finditer(text):
        if token.start() != end:
            break
        end = token.end()
        blank, plain, escaped, single, double = token.groups()
        if blank is None:
            word.append(plain or escaped or single or _ESCAPED_WITHIN_QUOTES.sub(r"\1", double or ""))
        elif word:
            words.append("".join(word))
            word = []
    if end != len(text):
        raise ValueError("no escaped character" if text[end:] == "\\" else "no closing quotation")
    if word:
        words.append("".join(word))
    return tuple(words)


def words_of(flag: str, text: str) -> tuple[str, ...]:
    """Return the words of `text`. Raises InvalidArgument naming the flag."""
    try:
        return split_words(text)
    except ValueError as error:
        raise InvalidArgument(f"{flag} {text!r}: {error}", remedy="Add the closing quote.") from error
