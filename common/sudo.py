"""Spell a `sudo pyswarm ...` command for advice, so that it works wherever this program is installed.

sudo replaces the PATH with its `secure_path`, which has no virtual environment and no home directory.
"""

import shlex
import shutil
import sys
from pathlib import Path

# The default of Debian and Ubuntu. The actual setting is in /etc/sudoers, which only root can read.
SECURE_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_RED_HAT_SECURE_PATH = "/sbin:/bin:/usr/sbin:/usr/bin"


def sudo_command(*arguments: str) -> str:
    """Return the shell command that runs this pyswarm as root. It is printed, so pass no token or password."""
    program = _program()
    secure_path = _RED_HAT_SECURE_PATH if Path("/etc/system-release").exists() else SECURE_PATH
    on_secure_path = shutil.which("pyswarm", path=secure_path)
    is_found = on_secure_path is not None and Path(on_secure_path).resolve() == program.resolve()
    return shlex.join(("sudo", "pyswarm" if is_found else str(program), *arguments))


def own_command(*arguments: str) -> str:
    """Return the shell command that runs this pyswarm as the same user."""
    program, on_path = _program(), shutil.which("pyswarm")
    is_found = on_path is not None and Path(on_path).resolve() == program.resolve()
    return shlex.join(("pyswarm" if is_found else str(program), *arguments))


def sudo_remedy() -> str:
    """Advise to repeat the current command as root. Its arguments are left out, because they may be secret."""
    return f"Run the command again with sudo: `{sudo_command('...')}`."


def _program() -> Path:
    script = Path(sys.argv[0]).absolute()
    if script.name == "pyswarm" and script.parent.name != "libexec":
        return script
    # A package's launcher of the script in libexec lies beside the interpreter, as a virtual environment's script does.
    return Path(sys.executable).with_name("pyswarm")
