"""The steps of `pyswarm up`, from a Compose project's folder to a deployed stack.

The steps are passes over the project's document tree, and end in the stack file parser. Compose's conventions that need
no I/O are in `cli/compose/project`, and the commands in `cli/commands/projects`.
"""
