"""Docker Compose's conventions, as passes over the document tree. Pure: `cli/library/projects` reads the files.

`pyswarm up` uses them. `stack deploy` does not, and keeps the meaning that Docker gives to a stack file.
"""
