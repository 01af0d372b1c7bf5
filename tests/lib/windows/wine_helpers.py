"""What tests do with pywin32 where Wine's own programs cannot. Run as `python.exe wine_helpers.py FUNCTION`."""

import json
import subprocess
import sys

import win32api
import win32security
import win32service

from pyswarm.worker.docker.windows import main, service
from pyswarm.worker.docker.windows.layout import node_paths

_USER_DEFINED_CONTROL = 128


def print_configuration() -> None:
    configuration = win32service.QueryServiceConfig(handle := _open_service())
    report = {
        "starts_at_boot": configuration[1] == win32service.SERVICE_AUTO_START,
        "command_line": configuration[3],
        "dependencies": configuration[6],
        "account": configuration[7],
        "accepts_preshutdown": bool(
            win32service.QueryServiceStatus(handle)[2] & win32service.SERVICE_ACCEPT_PRESHUTDOWN
        ),
        "preshutdown_ms": win32service.QueryServiceConfig2(handle, win32service.SERVICE_CONFIG_PRESHUTDOWN_INFO),
    }
    print(json.dumps(report))


def run_without_administrator_rights() -> None:
    """Run pyswarm-agent with the group Administrators disabled, as in a shell that is not elevated."""
    token = win32security.OpenProcessToken(win32api.GetCurrentProcess(), win32security.TOKEN_ALL_ACCESS)
    administrators = win32security.ConvertStringSidToSid("S-1-5-32-544")
    restricted = win32security.CreateRestrictedToken(token, 0, [(administrators, 0)], None, None)
    win32security.ImpersonateLoggedOnUser(restricted)
    sys.exit(main.main())


def run_with_no_time_to_connect() -> None:
    """Run pyswarm-agent so that `join` fails in its last step."""
    from pyswarm.worker.docker.windows import commands

    commands.SESSION_SECONDS = 0
    sys.exit(main.main())


def enable_shutdown_control() -> None:
    """Only Windows can send the preshutdown notice. From its next start, the service takes another control for it."""
    command_line = subprocess.list2cmdline([sys.executable, __file__, "_serve", "run-service", str(node_paths().root)])
    same = win32service.SERVICE_NO_CHANGE
    win32service.ChangeServiceConfig(_open_service(), same, same, same, command_line, None, 0, None, None, None, None)


def send_shutdown_control() -> None:
    win32service.ControlService(_open_service(), _USER_DEFINED_CONTROL)


def _serve() -> None:
    on_control, notice = (
        service.AgentService._on_control,
        {_USER_DEFINED_CONTROL: win32service.SERVICE_CONTROL_PRESHUTDOWN},
    )
    service.AgentService._on_control = lambda self, control: on_control(self, notice.get(control, control))
    sys.exit(main.main())


def _open_service() -> object:
    manager = win32service.OpenSCManager(None, None, win32service.SC_MANAGER_ALL_ACCESS)
    return win32service.OpenService(manager, "pyswarm-agent", win32service.SERVICE_ALL_ACCESS)


if __name__ == "__main__":
    globals()[sys.argv.pop(1)]()
