"""Render the catalogue of alerts as the Prometheus rules that `pyswarm metrics --rules` prints (pure)."""

from string import Formatter
from typing import Final

import yaml

from pyswarm.common.alerts.catalogue import RULES

ALERTS: Final = tuple(rule for rule in RULES.values() if rule.expression)

_VALUE_FIELDS: Final = {
    "value": "{{ $value }}",
    "duration": "{{ $value | humanizeDuration }}",
    "expiry": "{{ if lt $value 0.0 }}has expired{{ else }}expires in {{ $value | humanizeDuration }}{{ end }}",
    "percentage": "{{ $value | humanizePercentage }}",
}


def rules_yaml() -> str:
    """Return a file for Prometheus' `rule_files`."""
    rules = [
        {
            "alert": alert.name,
            "expr": alert.expression,
            **({"for": alert.duration} if alert.duration else {}),
            "labels": {"severity": alert.severity},
            "annotations": {"summary": _go_template(alert.summary), "command": _go_template(alert.command)},
        }
        for alert in ALERTS
    ]
    return yaml.safe_dump({"groups": [{"name": "pyswarm", "rules": rules}]}, sort_keys=False, width=1000)


def _go_template(text: str) -> str:
    labels = {name: f"{{{{ $labels.{name} }}}}" for _, name, _, _ in Formatter().parse(text) if name}
    return text.format_map(labels | _VALUE_FIELDS)
