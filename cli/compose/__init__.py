"""Parse Compose files into service specs. Pure: text in, specs or a located error out.

    document.py       a tree with source positions; loader/ builds it from YAML or JSON text
    trees.py          walks such a tree, and returns changed copies of it
    interpolation.py  $VARIABLES; dot_env.py parses files with their values
    merge.py          several files → one tree
    reader.py         typed access to the tree; every error has file:line:column
    file_warnings.py  collects the warnings, one line for each kind
    known_keys.py     which keys are supported, ignored or rejected
    service.py, deploy.py, endpoints.py, secrets_configs.py, volumes.py   one section each → model
    containers/       the keys of one container, and a service's init containers and sidecars
    networks.py       the networks; service_networks.py: which services are on which, under what names
    parse.py          the entry points: `parse_stack`, and `parse_tree` for translated Kubernetes manifests
    refusals.py       finds the lines of the settings that the managers refused
    serialize.py      the tree → YAML that Docker also accepts: `merged_text`; overrides.py drops overridden
                      list entries; networks_for_docker.py rewrites networks for Docker's schema

The CLI reads the files and the environment. `common/validation/specs.py` validates the specs, as it does for services
that do not come from a file.
"""

from pyswarm.cli.compose.dot_env import parse_dot_env
from pyswarm.cli.compose.parse import StackFile, merged_text, parse_stack, parse_tree, tree_text
from pyswarm.cli.compose.secrets_configs import StackData

__all__ = ["StackData", "StackFile", "merged_text", "parse_dot_env", "parse_stack", "parse_tree", "tree_text"]
