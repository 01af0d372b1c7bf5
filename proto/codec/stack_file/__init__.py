"""Compose files (version 3, with `deploy:`) to service specs. Pure: text in, specs or an error with its line out.

    document.py       YAML text → a tree that knows its places; comments.py: those in commands
    interpolation.py  $VARIABLES; dot_env.py reads files with values for them
    merge.py          several files → one tree
    reader.py         typed access to the tree, every complaint with file:line:column
    vocabulary.py     which keys exist, and what becomes of those we do not carry out
    service.py, deploy.py, endpoints.py, mounts.py, payloads.py, volumes.py   one section each → model
    label_placeholders.py   a service's own labels in its environment, hostname and mounts
    networks.py       the networks; memberships.py: which services are on which, and by what names
    parse.py          all of it together: `parse_stack`
    text.py           the tree → YAML text again, for Docker too: `merged_text`; settled.py: with one entry a port;
                      networks_for_docker.py: with networks that Docker's schema takes

Reading files and the environment is the command line's business. What the store accepts is checked by
`proto/codec/validate.py`, also for services that do not come from a file.
"""

from pyswarm.proto.codec.stack_file.dot_env import parse_dot_env
from pyswarm.proto.codec.stack_file.parse import StackFile, merged_text, parse_stack
from pyswarm.proto.codec.stack_file.payloads import StackData

__all__ = ["StackData", "StackFile", "merged_text", "parse_dot_env", "parse_stack"]
