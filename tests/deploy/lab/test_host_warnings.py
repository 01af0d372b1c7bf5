"""`pyswarm lab up` names the hosts that still run older code, with the commands that upgrade them."""

from pathlib import Path

import pytest

from pyswarm.deploy.lab.host_warnings import warn_of_hosts
from pyswarm.deploy.lab.lab import Lab
from pyswarm.proto.version import VERSION


def test_only_hosts_with_another_version_or_changed_files_are_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    reports = {"m1": (VERSION, ""), "w1": ("0.6.0", ""), "w2": (VERSION, "RestartRequired")}
    nodes = [
        {"ID": name, "Hostname": name, "Status": "Ready", "EngineVersion": version, "Conditions": conditions}
        for name, (version, conditions) in reports.items()
    ]
    lab = Lab.create("lab", managers=1, workers=2, labs=tmp_path)
    monkeypatch.setattr(lab, "nodes", lambda: nodes)

    warnings: list[str] = []
    warn_of_hosts(lab, warnings.append)
    (warning,) = warnings
    assert "when they booted: w1, w2\n" in warning
    assert " lab stop && " in warning
