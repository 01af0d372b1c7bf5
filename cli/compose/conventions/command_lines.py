r"""Split a `command` or `entrypoint` string into words as Compose does (mattn/go-shellwords), which is not as a shell.

A backslash escapes any character outside single quotes, and `\n` and `\t` are a newline and a tab. `$(…)` and backticks
keep their content together. An unquoted `;`, `&`, `|`, `<` or `>` ends the command.
"""

from pyswarm.cli.compose.document import Scalar, Sequence, Table, failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import text_node, with_entries

_ESCAPES = {"n": "\n", "t": "\t"}
_CLOSERS = {"'": "'", '"': '"', "`": "`", "(": ")"}
_SHELL_REMEDY = 'To run it with a shell, write [sh, -c, "COMMAND"].'


def with_commands_split(container: Section, warnings: Warnings) -> Table:
    """Return the container with `command` and `entrypoint` as lists. Raises InvalidStackFile."""
    table = container.table
    for key in ("command", "entrypoint"):
        if not isinstance(node := container.get(key), Scalar):
            continue
        try:
            words, rest = split_command(node.text)
        except ValueError as error:
            raise failure(node.location, f"{container.name(key)}: {error}", f"Correct it. {_SHELL_REMEDY}") from error
        if rest.strip("; \t\r\n"):
            predicate = f"ends at its first unquoted ; & | < or >, as in Compose. {_SHELL_REMEDY}"
            warnings.add(node.location, container.name(key), predicate)
        if any("\xa0" in word for word in words[:1]) or any("\xa0-" in word for word in words):
            predicate = "has a no-break space, which does not separate words: replace it with a normal space"
            warnings.add(node.location, container.name(key), predicate)
        items = tuple(text_node(word, node.location) for word in words)
        table = with_entries(table, {key: Sequence(items, node.location)})
    return table


def split_command(text: str) -> tuple[list[str], str]:
    """Return the words, and the text from the operator that ends them. Raises ValueError."""
    words: list[str] = []
    word: list[str] = []
    closer = rest = ""
    characters = enumerate(text)
    for position, character in characters:
        if character == "\\" and closer != "'":
            if not (escaped := next(characters, (0, ""))[1]):
                raise ValueError("no escaped character")
            word.append(_ESCAPES.get(escaped, escaped))
        elif closer:
            is_quote = character == closer and closer in "'\""
            word.append("" if is_quote else character)
            closer = "" if character == closer else closer
        elif character in " \t\r\n":
            words += ["".join(word)] if word else []
            word = []
        elif character in ";&|<>":
            rest = text[position:]
            word = [] if character == ">" and "".join(word)[:1].isdigit() else word  # as in 2>&1
            break
        elif character == ")" or (character == "(" and word[-1:] != ["$"]):
            raise ValueError("a parenthesis is not quoted")
        else:
            closer = _CLOSERS.get(character, "")
            word.append("" if character in "'\"" else character)
    if closer:
        raise ValueError("no closing quotation" if closer != ")" else "no closing parenthesis")
    return words + (["".join(word)] if word else []), rest
