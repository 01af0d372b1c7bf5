"""Parse environment files, as given to `--env-file` and `env_file:` (pure)."""

from pyswarm.proto.errors import InvalidArgument


def parse_env_file(name: str, text: str) -> list[str]:
    """Return the entries of an env file: one per line, `#` starts a comment, nothing is unquoted.

    Raises InvalidArgument, which names the file and the line.
    """
    entries = []
    for number, line in enumerate(text.replace("\r\n", "\n").replace("\r", "\n").split("\n"), start=1):
        stripped = line.lstrip()
        if not stripped or stripped.startswith("#"):
            continue
        variable = stripped.partition("=")[0]
        if not variable or any(c.isspace() for c in variable):
            raise InvalidArgument(
                f'{name}:{number}: "{variable}" is not a valid variable name', remedy="Write NAME=VALUE."
            )
        entries.append(stripped)
    return entries
