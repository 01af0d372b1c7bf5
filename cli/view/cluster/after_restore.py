"""What `pyswarm restore` prints about the notifications, floating address and reboot window that it has stopped."""

from collections.abc import Mapping
from typing import Any

from pyswarm.cli.reboot_window import format_window
from pyswarm.proto.v1.reboots_pb2 import RebootWindow


def paused_automation_text(automation: Mapping[str, Any]) -> str:
    """Return the commands that resume them; "" if the cluster uses none."""
    steps = []
    if names := automation.get("destinations"):
        steps.append(f"Notifications and heartbeats are paused: `pyswarm notify resume {' '.join(names)}`")
    if address := automation.get("floating_address"):
        steps.append(f"New nodes do not take the floating address: `pyswarm update --floating-address {address}`")
    if window := automation.get("reboot_window"):
        period, _, time_zone = format_window(RebootWindow(**window)).rpartition(" ")
        command = f'pyswarm node reboot --window "{period.lower()}" --time-zone {time_zone}'
        steps.append(f"The reboot window was removed: `{command}`")
    if not steps:
        return ""
    return "\n- ".join(["\n\nUnless the original cluster still runs, run these commands to resume:\n", *steps])
