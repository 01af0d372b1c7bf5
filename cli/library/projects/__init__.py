"""The steps of `pyswarm up`, from a Compose project's folder to a deployed stack.

The steps are passes over the project's document tree, and end in the stack file parser. Compose's conventions that need
no I/O are in `cli/compose/conventions`, and the planning against a cluster in `cli/library/up`.
"""
