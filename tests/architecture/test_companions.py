"""No rule forgets sidecars and init containers: only listed modules read a task's main container directly.

A new module uses `containers_of`, `map_containers`, `mounts_of`, `reservations_of` and their neighbours in
proto/model/spec.py. Add it here only if it is about the main container alone, or handles the companions itself.
"""

import ast
import re

import pytest
from lib.source_checks.source import ROOT, nodes_of, product_files

pytestmark = pytest.mark.long

PACKAGES = ("manager/", "common/", "cli/", "engine/")

ALLOWED = {
    "standalone containers, which have no companions": """
        cli/commands/containers/ cli/library/containers/ cli/flags/run/ engine/routes/containers.py
        common/docker_api/build.py common/docker_api/container_json.py common/docker_api/host_config_json.py""",
    "parsers and validators, which build and check each kind of container": "cli/compose/ common/validation/",
    "flags and Docker's API, which address the main container and keep the others": """
        cli/flags/privileges.py cli/flags/removal.py cli/flags/service_spec.py engine/routes/cluster/logs.py
        engine/routes/cluster/services.py engine/docker_json/docker_form.py
        engine/docker_json/merge_update.py""",
    "the one image that a list shows": """
        cli/dashboard/pages/services.py cli/records.py cli/view/services/service_rows.py manager/api/public.py
        manager/api/explain/events.py manager/api/explain/service_facts.py""",
    "host name, domain, drain delay and grace period, which are the whole task's": """
        cli/commands/compose/options.py
        cli/library/waits/tasks.py common/rules/node_support/agent_features.py
        manager/core/dispatcher/networks/task_names.py manager/api/access/dns_names.py common/rules/tasks/stop_order.py
        manager/core/orchestrator/updates/connection_draining.py manager/core/orchestrator/reconcile.py""",
    "the command of a one-off job, and the limit of the container whose exit a task reports": """
        cli/library/stacks/one_off.py common/rules/tasks/failure_remedy.py""",
    "the check of the main program, which a sidecar's does not replace": "common/rules/convergence/watch.py",
    "the program that a group's members share, whatever their sidecars": """
        common/rules/tasks/member_groups.py manager/core/operations/shared_volumes.py""",
    "the volumes that a step shares with the main container": "cli/library/projects/volumes/image_volumes.py",
    "the stack's label, which the main container always has": """
        cli/library/stacks/removal.py common/specs/storage/replica_volumes.py""",
    "the user namespace, which all containers of a task share": """
        common/rules/node_support/rootless.py manager/core/dispatcher/serving/messages.py""",
    "Engine nodes, which run no companions": "common/rules/node_support/engine_features.py",
    "keys that earlier releases ignored in the main container": """
        cli/library/stacks/request.py manager/api/needs.py manager/api/explain/privileges.py""",
    "fast paths that first test for companions": """
        common/specs/privileges.py manager/core/dispatcher/assignments.py manager/core/scheduler/least_loaded.py""",
    "modules that go through the companions themselves": """
        cli/view/services/service_pretty.py common/clients/image_pinning.py common/docker_api/cluster/template_json.py
        cli/library/projects/running/one_off.py common/specs/differences.py common/specs/devices/gpu_reservations.py
        cli/library/projects/container_labels.py common/specs/quotas.py manager/api/access/quotas.py
        manager/core/operations/defaults.py manager/core/releases/promotion.py
        cli/view/services/project_containers.py manager/core/orchestrator/updates/in_place.py""",
}


def _reads_one_container(node: ast.AST) -> bool:
    if not isinstance(node, ast.Attribute):
        return False
    owner = getattr(node.value, "attr", None) or getattr(node.value, "id", "")
    return node.attr == "container_spec" or (node.attr == "resources" and owner.endswith("template"))


def test_only_listed_modules_read_the_main_container() -> None:
    files = (file for file in product_files() if file.as_posix().startswith(PACKAGES))
    candidates = (
        file for file in files if re.search(r"\.container_spec|template\.resources", (ROOT / file).read_text())
    )
    readers = [file.as_posix() for file in candidates if any(map(_reads_one_container, nodes_of(file)))]
    allowed = tuple(path for paths in ALLOWED.values() for path in paths.split())
    assert [file for file in readers if not file.startswith(allowed)] == [], __doc__
    assert [path for path in allowed if not any(file.startswith(path) for file in readers)] == [], "no longer needed"
