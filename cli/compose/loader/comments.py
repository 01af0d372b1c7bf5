"""Strip comment lines from a command that is written as a YAML block scalar.

    command: >
      serve --port 80
      # the cache is large
      --cache 4G

YAML treats such lines as text and Docker as arguments, which the author never intends. A line of the block that begins
with `#` outside quotes is therefore dropped.
"""

from collections.abc import Sequence

COMMANDS = frozenset({"command", "entrypoint"})


def without_comments(text: str, source_lines: Sequence[str]) -> str:
    """Return a block's text without its comment lines. `source_lines` are its lines as they appear in the file."""
    if not any(line.lstrip().startswith("#") for line in source_lines):
        return text
    parts = []
    position = 0
    quote = ""
    for line in map(str.strip, source_lines):
        start = text.find(line, position)
        if start < 0:
            break
        if line.startswith("#") and not quote:
            parts.append(text[position:start])
        else:
            parts.append(text[position : start + len(line)])
            quote = _open_quote(line, quote)
        position = start + len(line)
    return "".join((*parts, text[position:]))


def _open_quote(line: str, quote: str) -> str:
    """Return the quotation mark that is still open at the end of the line, "" for none."""
    is_escaped = False
    for char in line:
        if is_escaped:
            is_escaped = False
        elif char == "\\" and quote != "'":
            is_escaped = True
        elif quote:
            quote = "" if char == quote else quote
        elif char in "'\"":
            quote = char
    return quote
