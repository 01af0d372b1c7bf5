"""Bring the lab's settings into a host's `config.toml`, and keep what the user has changed there. Pure."""

import tomllib


def merge_config(current: str, *, previous: str, wanted: str) -> str:
    """Return the new text of an edited file.

    `previous` and `wanted` are the lab's own settings at the last boot and at this one, with one key on each line.
    """
    obsolete = set(previous.splitlines()) - set(wanted.splitlines())
    text = "".join(line for line in current.splitlines(keepends=True) if line.strip() not in obsolete)

    for line in reversed(wanted.splitlines(keepends=True)):
        # A key that the file sets already would be a duplicate, which TOML forbids.
        if _is_toml(line + text):
            text = line + text
    return text


def _is_toml(text: str) -> bool:
    try:
        tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return False
    return True
