"""Load YAML or JSON text into the tree of `document.py`. Pure, and linear in the text's length.

documents.py   the entry points, for a Compose file and for Kubernetes manifests
yaml_text.py   YAML, through libyaml; comments.py strips comments from a Compose file's commands
json_text.py   JSON, which libyaml does not accept in all its forms
limits.py      the limits that keep a file from exhausting memory
"""

from pyswarm.cli.compose.loader.documents import parse_document, parse_documents

__all__ = ["parse_document", "parse_documents"]
