"""The parsers of Dockerfiles and build options, for `parser_shapes`."""

from pyswarm.cli.flags import build
from pyswarm.common.dockerfile import flags, instructions, lines, patterns, urls, values, words
from pyswarm.common.dockerfile.budget import Budget
from pyswarm.common.dockerfile.location import SourceLocation

_PLACE = SourceLocation("Dockerfile", 1, ("RUN x",))
_OWN = flags.Platform("amd64")

_OF_THE_CODEC = {
    "urls.py:is_web_address": urls.is_web_address,
    "urls.py:repository_of": urls.repository_of,
    "flags.py:run_mount": lambda text: flags.run_mount(text, str, _PLACE),
    "flags.py:fields": flags.fields,
    "flags.py:changed_mode": lambda text: flags.changed_mode(text, 0, is_directory=False),
    "flags.py:parse_platform": lambda text: flags.parse_platform(text, _OWN),
    "flags.py:extra_host": flags.extra_host,
    "instructions.py:parse_dockerfile": instructions.parse_dockerfile,
    "instructions.py:parse_instructions": lambda text: instructions.parse_instructions([f"ENV {text}"], "--change"),
    "lines.py:read_lines": lambda text: lines.read_lines(f"RUN <<E {text}"),
    "patterns.py:ignore_patterns": lambda text: patterns.Patterns(patterns.ignore_patterns(text)),
    "values.py:cut_keyword": values.cut_keyword,
    "values.py:cut_flags": lambda text: values.cut_flags(f"--{text}", "\\"),
    "values.py:raw_words": lambda text: values.raw_words(text, "\\"),
    "words.py:expand": lambda text: words.expand(text, {"A": "x"}, _PLACE, budget=Budget()),
}
PARSERS = {
    **{f"common/dockerfile/{name}": parser for name, parser in _OF_THE_CODEC.items()},
    "cli/flags/build.py:arguments_of": lambda text: build.arguments_of([text], {}),
    "cli/flags/build.py:secrets_of": lambda text: build.secrets_of([f"{text},env=A"], {}),
    "cli/flags/build.py:agents_of": lambda text: build.agents_of([text.replace("=", "")], {}),
    "cli/flags/build.py:outputs_of": lambda text: build.outputs_of([f"type={text}"]),
}

LINES = {
    "many stages": "FROM a AS b{0}\n",
    "many instructions": "COPY --link a{0} /b\n",
    "many heredocs": "RUN <<E{0}\nx\nE{0}\n",
    "many continued lines": "RUN a{0} \\\n# b\n",
}
"""Fragments that are repeated to make a long Dockerfile."""
