"""Parse a Dockerfile with our parser and with BuildKit's into one comparable form; None if it is rejected."""

import dockerfile as oracle

from pyswarm.common.dockerfile.lines import read_lines
from pyswarm.common.dockerfile.location import InvalidDockerfile


def ours(text: str) -> list[tuple[object, ...]] | None:
    """Omits the heredocs of triggers, which the oracle skips without reporting them."""
    try:
        found = read_lines(text).instructions
    except InvalidDockerfile:
        return None
    return [
        (
            *(each.keyword, each.trigger and each.trigger.keyword, each.place.line),
            *((meant := each.trigger or each).is_json, each.flags, meant.values),
            [(heredoc.name, heredoc.written) for heredoc in each.heredocs if not each.trigger],
        )
        for each in found
    ]


def theirs(text: str) -> list[tuple[object, ...]] | None:
    try:
        found = oracle.parse_string(text)
    except oracle.GoParseError:
        return None
    parsed_instructions = []
    for each in found:
        keyword = (each.sub_cmd or each.cmd).upper()
        heredocs = [(heredoc.name, heredoc.content) for heredoc in each.heredocs]
        # BuildKit gives an unknown instruction one empty argument, and both parsers refuse it in a later step.
        values = () if each.value == ("",) and not each.json else each.value
        parsed_instructions.append(
            (each.cmd.upper(), each.sub_cmd and keyword, each.start_line, each.json, each.flags, values, heredocs)
        )
    return parsed_instructions
