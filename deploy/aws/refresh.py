"""Write the user-data of `deploy/cloud_init` into the template: `python -m pyswarm.deploy.aws.refresh`.

Each launch template keeps its own line of settings. A test checks that the copies match their source.
"""

import re
import textwrap
from pathlib import Path

from pyswarm.deploy.cloud_init import user_data

TEMPLATE = Path(__file__).with_name("cluster.yaml")

_USER_DATA_START = "Fn::Base64: !Sub |\n"
_INDENT = " " * 12
_USER_DATA_END = re.compile(r"\n+(?! {12}|\n)")
"""Matches the line breaks that end the embedded copy."""
_SETTINGS = re.compile(r'\{"provider": "aws".*')


def refreshed(template: str) -> str:
    first, *sections = template.split(_USER_DATA_START)
    return _USER_DATA_START.join([first, *map(_replace_user_data, sections)])


def _replace_user_data(section: str) -> str:
    end = next(_USER_DATA_END.finditer(section)).start() + 1
    return textwrap.indent(user_data(_SETTINGS.findall(section[:end])[-1]), _INDENT) + section[end:]


if __name__ == "__main__":
    TEMPLATE.write_text(refreshed(TEMPLATE.read_text()))
