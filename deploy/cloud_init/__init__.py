"""The #cloud-config shared by all machines on all clouds: it installs pyswarm and starts `deploy/boot`.

It differs between machines in one line, the `BootSettings` as JSON, and holds no secret. The templates embed copies, so
that they work on their own. Anything that can wait until pyswarm is installed belongs elsewhere.
"""

import textwrap
from pathlib import Path

_BEFORE = """\
#cloud-config
write_files:
  - path: /usr/local/sbin/pyswarm-install
    permissions: "0755"
    content: |
{script}
  - path: /etc/pyswarm/boot.json
    content: |
      """
_AFTER = """
runcmd:
  - [/usr/local/sbin/pyswarm-install]
"""


def parts() -> tuple[str, str]:
    """Return the text before and after the settings. Both are ASCII and avoid `${`, which CloudFormation expands."""
    script = Path(__file__).with_name("install.py").read_text().rstrip("\n")
    return _BEFORE.format(script=textwrap.indent(script, " " * 6)), _AFTER


def user_data(settings: str) -> str:
    """Return the complete user-data. `settings` is one line: JSON, or a template expression that yields it."""
    before, after = parts()
    return before + settings + after
